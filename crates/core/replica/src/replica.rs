//! [`Replica`]: the Raft node, and the state that all threads of a member share.
//!
//! Messages of other members, ticks and reads may come from any thread, also while the log is being written. They take the
//! Raft lock for microseconds and send what needs no sync at once, so heartbeats, elections and answers to reads never wait
//! for the disk. Everything else is output for the [commit loop](crate::CommitLoop).

use std::cmp::Reverse;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use retcd_api::raftpb::{ConfState, Message, MessageType};
use retcd_consensus::{Node, PeerProgress, ProgressState, Status};
use retcd_mutants::{Mutant, is_on};
use retcd_state_machine::cluster::{Member, MemberKind};
use retcd_state_machine::{NoStoreLock, Reader};

use crate::disk_problems::{DiskProblem, DiskProblems};
use crate::environment::Environment;
use crate::leadership::Leadership;
use crate::presence::Presence;
use crate::reads::Rounds;
use crate::renewals::Unapplied;

/// Shared by all threads of a member. `R` is where the answer to a call goes.
pub struct Replica<R> {
    id: u64,
    is_arbiter: bool,
    pub(crate) election_timeout: Duration,
    pub(crate) reader: Reader,
    /// Lock order: `raft`, then `presence`.
    pub(crate) presence: Mutex<Presence>,
    /// Held for microseconds, never during disk I/O.
    raft: Mutex<Node>,
    pub(crate) rounds: Rounds<R>,
    /// Locked before Raft and the lessor.
    pub(crate) unapplied: Mutex<Unapplied>,
    pub(crate) leadership: Leadership,
    pub(crate) disk_problems: DiskProblems,
    committed: AtomicU64,
    is_learner: AtomicBool,
    is_observer: AtomicBool,
    /// Only this member has a vote.
    is_sole_voter: AtomicBool,
    /// The cluster has no other member, not even a learner.
    is_alone: AtomicBool,
    /// This member is alone, leads, and has applied everything that another member may have seen: see [`reads`](crate::reads).
    is_linearizable: AtomicBool,
    /// Since when the log has unwritten data: milliseconds on the member's clock, plus one. 0 if nothing is unwritten.
    unwritten_since: AtomicU64,
    /// Since when committed entries wait to be applied, encoded like `unwritten_since`.
    unapplied_since: AtomicU64,
    has_leases: AtomicBool,
}

impl<R: Copy + Ord> Replica<R> {
    /// `reader` reads the state machine that applies the entries of `raft`.
    pub fn new(raft: Node, reader: Reader, election_timeout: Duration) -> Self {
        let (id, conf_state) = (raft.id(), raft.conf_state());
        let replica = Replica {
            id,
            is_arbiter: raft.is_arbiter(),
            presence: Mutex::new(Presence::new(election_timeout)),
            is_observer: AtomicBool::new(false),
            election_timeout,
            reader,
            rounds: Rounds::default(),
            unapplied: Mutex::default(),
            leadership: Leadership::default(),
            disk_problems: DiskProblems::default(),
            committed: AtomicU64::new(0),
            is_learner: AtomicBool::new(conf_state.learners.contains(&id)),
            is_sole_voter: AtomicBool::new(conf_state.voters == [id]),
            is_alone: AtomicBool::new(is_alone(id, conf_state)),
            is_linearizable: AtomicBool::new(false),
            unwritten_since: AtomicU64::new(0),
            unapplied_since: AtomicU64::new(0),
            has_leases: AtomicBool::new(false),
            raft: Mutex::new(raft),
        };
        replica.load_members();
        replica
    }

    /// Locks Raft. A caller that changes it must call [`react`](Self::react) afterwards.
    pub fn raft(&self) -> MutexGuard<'_, Node> {
        self.raft.lock()
    }

    /// The commit index as of the last output.
    pub fn committed(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }

    /// Whether this member leads. False for an arbiter, which makes no decisions even while it is Raft's leader.
    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.id) && self.may_lead()
    }

    pub(crate) fn may_lead(&self) -> bool {
        !self.is_arbiter || is_on(Mutant::ArbiterRenewsLeases)
    }

    pub fn kind(&self) -> MemberKind {
        match (self.is_arbiter, self.is_observer.load(Ordering::Relaxed)) {
            (true, _) => MemberKind::Arbiter,
            (false, true) => MemberKind::Observer,
            (false, false) => MemberKind::Full,
        }
    }

    /// The term in which this member leads. Read it before the state on which a leader-only decision rests.
    pub fn leading_term(&self) -> Option<u64> {
        let term = self.term();
        self.is_leader().then_some(term)
    }

    pub fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Relaxed)
    }

    pub fn is_sole_voter(&self) -> bool {
        self.is_sole_voter.load(Ordering::Acquire)
    }

    /// Whether local reads are linearizable without a `ReadIndex`: no other member can be ahead of this one.
    pub fn is_linearizable(&self) -> bool {
        self.is_linearizable.load(Ordering::Acquire)
    }

    /// How long the log has had unwritten data without completing a write.
    pub fn stalled_for(&self, now: Duration) -> Duration {
        time_since(&self.unwritten_since, now)
    }

    /// For how long entries have been applied without a pause.
    pub fn applying_for(&self, now: Duration) -> Duration {
        time_since(&self.unapplied_since, now)
    }

    /// Whether any lease existed after the last apply.
    pub fn has_leases(&self) -> bool {
        self.has_leases.load(Ordering::Relaxed)
    }

    /// Raft's current state, with the progress of each peer on the leader.
    pub fn status(&self) -> Status {
        self.raft().status()
    }

    /// Steps a peer message. Call [`react`](Self::react) after the last message of a batch. While this member can neither write
    /// nor buffer entries, messages with entries are dropped as if they were lost.
    ///
    /// # Errors
    /// Those of [`Node::step`]; the message is dropped.
    pub fn step(
        &self,
        message: Message,
        accepts_entries: impl FnOnce() -> bool,
    ) -> Result<(), retcd_consensus::Error> {
        let has_entries = !message.entries.is_empty()
            && (matches!(message.r#type(), MessageType::MsgApp | MessageType::MsgProp)
                || retcd_consensus::is_relayed(&message));
        let mut raft = self.raft();
        raft.set_unwritten_bytes(self.reader.unwritten_bytes());
        if has_entries && (raft.is_overloaded(message.from) || !accepts_entries()) {
            return Ok(());
        }
        raft.step(message)
    }

    /// Sends messages and answers reads that need not wait for the commit loop, and wakes it for the rest of the output.
    pub fn react(
        &self,
        mut raft: MutexGuard<'_, Node>,
        environment: &mut impl Environment<ReplyTo = R>,
    ) {
        let messages = raft.take_messages();
        let reads = raft.take_read_states();
        let (has_output, has_forwarded) = (raft.has_output(), raft.forwarded_count() > 0);
        let is_published = self.is_published(&raft);
        drop(raft);
        environment.send(messages);
        if !is_published && !is_on(Mutant::LeaderChangeWaitsForDisk) {
            self.publish_leadership(environment);
        }
        if has_output {
            environment.wake_commit_loop();
        } else if has_forwarded {
            environment.proposal_forwarded();
        }
        self.answer_reads(&reads, environment);
    }

    /// Moves Raft's clock by one tick. Returns whether this member leads.
    ///
    /// `problem`: a full disk or a stalled database. The replica detects a stalled log itself.
    pub fn tick(
        &self,
        problem: Option<DiskProblem>,
        environment: &mut impl Environment<ReplyTo = R>,
    ) -> bool {
        let _no_store = NoStoreLock::enter();
        let mut raft = self.raft();
        // Observe first: the tick may reset the followers' activity flags.
        let preferred = raft.is_leader().then(|| self.observe(&raft.status(), environment.now()));
        raft.set_unwritten_bytes(self.reader.unwritten_bytes());
        raft.tick();
        let is_leader = raft.is_leader();
        self.react(raft, environment);
        self.check_disks(problem, environment);
        if is_leader {
            self.choose_read_overlap(environment);
            if let Some(to) = preferred.flatten() {
                environment.transfers_for_priority(to);
                self.transfer_leader(to, environment);
            }
        }
        if retcd_failpoints::IS_ACTIVE {
            self.write_begins(environment.now());
            environment.wake_commit_loop();
        }
        self.retry_reads(false, environment);
        is_leader
    }

    /// Starts an election, if Raft allows it.
    pub fn campaign(&self, environment: &mut impl Environment<ReplyTo = R>) {
        let mut raft = self.raft();
        // A member that has not applied what is committed may not know the members yet.
        if raft.applied_index() == raft.commit_index() {
            raft.campaign();
        }
        self.react(raft, environment);
    }

    pub fn transfer_leader(&self, to: u64, environment: &mut impl Environment<ReplyTo = R>) {
        let mut raft = self.raft();
        raft.transfer_leader(to);
        self.react(raft, environment);
    }

    /// The voter to transfer the leadership to. Among those that are up to date, working disks
    /// count first, then the priority, then the age of the connection.
    pub fn transferee(
        &self,
        status: &Status,
        environment: &impl Environment<ReplyTo = R>,
    ) -> Option<u64> {
        let presence = self.presence.lock();
        let is_fit = |peer: &&PeerProgress| {
            peer.id != status.id
                && presence.is_full_voter(peer.id)
                && peer.recently_active
                && !peer.report.is_installing
                && peer.state == ProgressState::Replicate
        };
        let mut fit: Vec<_> = status.progress.iter().filter(is_fit).collect();
        drop(presence);
        let rank = |peer: &&PeerProgress| (peer.report.has_disk_problem, Reverse(peer.priority));
        fit.sort_by_key(rank);
        fit.chunk_by(|one, next| rank(one) == rank(next)).find_map(|equal| {
            environment.longest_connected(&equal.iter().map(|peer| peer.id).collect::<Vec<_>>())
        })
    }

    /// Records the followers' progress. Returns the member that should lead because of its priority.
    fn observe(&self, status: &Status, now: Duration) -> Option<u64> {
        let mut presence = self.presence.lock();
        presence.observe(status, now);
        presence.take_preferred(status, now)
    }
}

/// For the commit loop.
impl<R: Copy + Ord> Replica<R> {
    /// Starts the stall timer of the log, unless it is already running.
    pub(crate) fn write_begins(&self, now: Duration) {
        if self.unwritten_since.load(Ordering::Relaxed) == 0 {
            self.unwritten_since.store(millis(now) + 1, Ordering::Relaxed);
        }
    }

    pub(crate) fn write_ended(&self) {
        self.unwritten_since.store(0, Ordering::Relaxed);
    }

    pub(crate) fn apply_begins(&self, now: Duration) {
        if self.unapplied_since.load(Ordering::Relaxed) == 0 {
            self.unapplied_since.store(millis(now) + 1, Ordering::Relaxed);
        }
    }

    /// `is_caught_up`: no committed entry is left.
    pub(crate) fn apply_ended(&self, is_caught_up: bool) {
        self.has_leases.store(!self.reader.lessor().is_empty(), Ordering::Relaxed);
        if is_caught_up {
            self.unapplied_since.store(0, Ordering::Relaxed);
        }
    }

    pub(crate) fn set_committed(&self, committed: u64) {
        self.committed.store(committed, Ordering::Relaxed);
    }

    /// Takes the members from the applied state. Raft and ticks use this copy.
    pub(crate) fn load_members(&self) {
        let members = self.reader.members();
        let of_kind = |kind: MemberKind| {
            let some = members.iter().filter(|member| member.kind == kind);
            some.map(|member: &Member| member.id).collect()
        };
        let mut raft = self.raft();
        raft.set_kinds(of_kind(MemberKind::Observer), of_kind(MemberKind::Arbiter));
        self.is_observer.store(raft.is_observer(), Ordering::Relaxed);
        self.presence.lock().set_members(members);
    }

    /// Makes reads use `ReadIndex` again, because another member may get ahead of this one.
    pub(crate) fn require_read_index(&self) {
        self.is_linearizable.store(false, Ordering::Release);
    }

    pub(crate) fn members_changed(&self, conf_state: &ConfState) {
        self.load_members();
        self.is_learner.store(conf_state.learners.contains(&self.id), Ordering::Relaxed);
        self.is_sole_voter.store(conf_state.voters == [self.id], Ordering::Release);
        self.is_alone.store(is_alone(self.id, conf_state), Ordering::Relaxed);
    }

    /// Enables reads without `ReadIndex` once they are safe. `applied_term` is the term of the last applied entry.
    pub(crate) fn check_linearizable(&self, applied_term: u64) {
        if self.is_linearizable() || !self.is_alone.load(Ordering::Relaxed) {
            return;
        }
        let _no_change = self.leadership.changes.lock();
        // A member that was just removed may have applied entries after its removal.
        let is_caught_up = self.reader.applied_index() >= self.raft().commit_index();
        if self.is_leader() && applied_term == self.term() && is_caught_up {
            self.is_linearizable.store(true, Ordering::Release);
        }
    }
}

fn is_alone(id: u64, conf_state: &ConfState) -> bool {
    conf_state.voters == [id]
        && (conf_state.learners.is_empty() || is_on(Mutant::SoleVoterSkipsReadIndex))
}

fn time_since(start: &AtomicU64, now: Duration) -> Duration {
    match start.load(Ordering::Relaxed) {
        0 => Duration::ZERO,
        since => now.saturating_sub(Duration::from_millis(since)),
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
