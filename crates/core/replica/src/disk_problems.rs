//! What a member does while one of its disks hangs or is full.
//!
//! Such a member still sends and answers heartbeats, so Raft alone would change nothing.
//!
//! - A leader transfers the leadership to a follower that has just synced an entry and reports no
//!   problem of its own. Without such a follower it stays, so leaders do not alternate.
//! - A follower serves calls as long as it can apply entries from memory. After that it is
//!   *blocked*, and fails the calls that wait for those entries, so that their clients move.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use retcd_mutants::{Mutant, is_on};

use crate::environment::Environment;
use crate::replica::Replica;

/// Commits have stalled if none follows a proposal within this many election timeouts.
const COMMIT_TIMEOUTS_MAX: u32 = 3;

/// Why a member cannot accept entries, now or soon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskProblem {
    LogStalls,
    DatabaseStalls,
    Full,
}

impl DiskProblem {
    /// The text for logs and the status.
    pub fn description(self) -> &'static str {
        match self {
            DiskProblem::LogStalls => "the log's disk stalls",
            DiskProblem::DatabaseStalls => "the database's disk stalls",
            DiskProblem::Full => "the disk is full",
        }
    }
}

#[derive(Default)]
pub(crate) struct DiskProblems {
    /// Written only by ticks, and never held with another lock.
    state: Mutex<State>,
    is_blocked: AtomicBool,
    have_commits_stalled: AtomicBool,
}

#[derive(Clone, Copy, Default)]
struct State {
    problem: Option<DiskProblem>,
    /// The index of an empty entry whose acknowledgements show which followers can write.
    probe: Option<u64>,
    /// A committed index that this member had not applied yet, and since when it is known.
    awaited: (u64, Duration),
    /// The commit index, and since when entries have waited for it to advance.
    uncommitted: (u64, Duration),
}

impl<R: Copy + Ord> Replica<R> {
    /// The problem that the last tick has found.
    pub fn disk_problem(&self) -> Option<DiskProblem> {
        self.disk_problems.state.lock().problem
    }

    /// Whether a disk problem has kept this follower from applying committed entries for an
    /// election timeout.
    pub fn is_blocked(&self) -> bool {
        self.disk_problems.is_blocked.load(Ordering::Relaxed)
    }

    /// Whether there is a leader, but no quorum syncs its entries. Heartbeats and linearizable reads
    /// need no disk, so they do not show this.
    pub fn have_commits_stalled(&self) -> bool {
        self.disk_problems.have_commits_stalled.load(Ordering::Relaxed)
    }

    /// Called at each tick. `reported` is a problem that only the environment can detect.
    pub(crate) fn check_disks(
        &self,
        reported: Option<DiskProblem>,
        environment: &mut impl Environment<ReplyTo = R>,
    ) {
        let (now, timeout) = (environment.now(), self.election_timeout);
        let stalled = self.stalled_for(now);
        let problem =
            reported.or_else(|| (stalled >= timeout / 2).then_some(DiskProblem::LogStalls));
        let mut raft = self.raft();
        raft.set_has_disk_problem(problem.is_some());
        let (is_leader, has_leader) = (raft.is_leader(), raft.leader() != 0);
        let committed = raft.known_commit_index().max(self.rounds.highest_index());
        let awaits_commit = has_leader && raft.last_index() > committed;
        drop(raft);

        let State { probe, mut awaited, mut uncommitted, .. } = *self.disk_problems.state.lock();
        if is_leader || has_leader && self.reader.applied_index() >= awaited.0 {
            awaited = (committed, now);
        }
        let is_blocked = problem.is_some() && now >= awaited.1 + timeout;
        self.disk_problems.is_blocked.store(is_blocked, Ordering::Relaxed);
        if !awaits_commit || committed != uncommitted.0 {
            uncommitted = (committed, now);
        }
        let limit = COMMIT_TIMEOUTS_MAX * timeout;
        // A sole voter takes no turns while a write hangs. If that write has only a commit index,
        // proposals wait in the queue, and the log has no uncommitted entry.
        let have_stalled = now >= uncommitted.1 + limit || self.is_sole_voter() && stalled >= limit;
        self.disk_problems.have_commits_stalled.store(have_stalled, Ordering::Relaxed);

        let hands_over = is_leader && !is_on(Mutant::LeadWithoutDisk);
        let probe = problem.filter(|_| hands_over).and_then(|problem| {
            let is_due = reported.is_some() || stalled >= timeout;
            self.hand_over(problem, probe, is_due, environment)
        });
        *self.disk_problems.state.lock() = State { problem, probe, awaited, uncommitted };
    }

    /// Takes the next step of a leadership transfer. Returns the probe for the next tick.
    fn hand_over(
        &self,
        problem: DiskProblem,
        probe: Option<u64>,
        is_due: bool,
        environment: &mut impl Environment<ReplyTo = R>,
    ) -> Option<u64> {
        let mut status = self.status();
        status.progress.retain(|peer| !peer.report.has_disk_problem);
        status.progress.retain(|peer| peer.matched >= probe.unwrap_or_default());
        let Some(to) = self.transferee(&status, environment) else { return probe };
        if probe.is_none() {
            // Raft refuses the probe during a transfer. If that transfer fails, a new one follows.
            let mut raft = self.raft();
            let probe = raft.propose(vec![Bytes::new()]).ok().map(|()| raft.last_index());
            self.react(raft, environment);
            return probe;
        }
        if !is_due {
            return probe;
        }
        environment.transfers_for_disk(problem, to);
        self.transfer_leader(to, environment);
        None
    }
}
