//! [`CommitLoop`]: the only writer of the log and of the state machine.
//!
//! The thread that drives the loop repeats these steps:
//!
//! 1. write the outputs of the last turn to the log: one `pwrite`, one `fdatasync` ([`CommitLoop::begin_write`]);
//! 2. take all requests that wait; under the Raft lock: report the write as durable, propose the requests as one
//!    message, take Raft's output;
//! 3. send Raft's messages: those that had to wait for the write, and those that need none;
//! 4. apply the committed entries in slices, and post their answers: a quorum has them ([`CommitLoop::begin_apply`]).
//!
//! Steps 2 and 3 are a [turn](CommitLoop::turn). Under load, the answers of one batch are sent right before the next batch goes
//! to the disk. Without load, a turn that has nothing to write applies the entries that the previous write made durable.
//!
//! Writes and applies run outside the loop's lock, so another thread can take turns while either is slow. During a slow write,
//! entries that the other members commit are applied and answered before the local log has them, and the outputs of these turns
//! form the next write. During a slow apply, votes and entries are still written, so elections and replication continue.
//! The installation of a received database is such an apply.
//!
//! If most syncs are slow, step 1 only hands the write to another thread ([`CommitLoop::offloads`]), and turns never wait for the disk.
//!
//! A hard state that only moves the commit index needs no sync: it is written with the next batch, or when the member
//! has been idle for a moment.
//!
//! Proposals that arrive without a leader or during a leader transfer are held until their callers time out or cancel them.
//! Proposals that were lost in a leader change are proposed again.
//!
//! When the log's disk is full, the write is retried and new requests are refused. The output is not reported as persisted, so
//! nothing is acknowledged meanwhile.

mod apply;
mod grouping;
mod install;
mod window;

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use retcd_api::error::{Code, RpcError};
use retcd_api::raftpb::Entry;
use retcd_api::walpb;
use retcd_consensus::{Audience, Node, Output, Refusal};
use retcd_failpoints::hit;
use retcd_mutants::{Mutant, checks_invariants, is_on};
use retcd_state_machine::backend::Failure;
use retcd_state_machine::cluster::MemberKind;
use retcd_state_machine::{Applied, StateMachine};
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal::Wal;

pub use self::apply::Apply;
use self::apply::ApplyLimit;
use self::grouping::{Grouping, Wait};
use self::window::ProposalWindow;
use crate::environment::CommitEnvironment;
use crate::log_writer::{Ended, LogWriter, SyncSettings, Unwritten, Write};
use crate::memory_log::MemoryLog;
use crate::replica::Replica;
use crate::requests::{Backlog, Command, Proposal, Requests, Waiter, data_bytes};

/// The refusal of writes while the disk of the log is full.
pub const LOG_IS_FULL: &str = "etcdserver: no space left on this member's disk for its log";
/// The retry interval of proposals during a leader transfer or while their window is full, and of
/// entries that wait for a flush. Only local state is polled.
const HELD_POLL: Duration = Duration::from_millis(10);

/// What is left to do after a turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// The next turn has something to do.
    Busy,
    Idle {
        /// The log's buffer holds a commit index that is not written.
        has_unwritten: bool,
        /// The deadline for the next turn, on the member's clock.
        due: Option<Duration>,
        /// The number of further proposals that may be queued without waking the loop.
        batch_slots: usize,
    },
    /// The log's disk is full, or too many bytes wait to be written. Retry after a pause.
    Stalled,
    /// The request queue is closed, and all work is done.
    Closed,
}

#[derive(Debug, Clone)]
pub struct Settings {
    /// Applied entries that are kept for followers that lag.
    pub catch_up_entries: u64,
    /// The most bytes of them that stay in memory; less if Raft's window is small. The others are
    /// read from the WAL.
    pub catch_up_bytes: usize,
    /// The time from a request to its [deadline](Waiter::deadline).
    pub request_timeout: Duration,
    pub sync: SyncSettings,
    /// The group commit window: a proposal may be held for batching until this long after the previous group was proposed.
    pub group_wait: Duration,
    /// How long a commit notice may be delayed for a follower without waiting clients.
    pub notice_wait: Duration,
}

/// The log and the state machine, with everything that only one thread at a time may touch. See the
/// [module](self).
pub struct CommitLoop<R> {
    replica: Arc<Replica<R>>,
    /// `None` while an [`Apply`] has it.
    machine: Option<StateMachine>,
    /// The index of the last applied entry. Membership changes up to it are also applied to Raft.
    applied_index: u64,
    /// A snapshot that the log has, and whose database is not installed yet.
    received: Option<walpb::Snapshot>,
    /// Entries that wait for the next [`Apply`]. They share their data with Raft's log in memory.
    committed: VecDeque<Entry>,
    writer: LogWriter,
    settings: Settings,
    requests: Requests<R>,
    /// Proposals that wait for a leader, for the group before them, or for the window.
    held: Vec<Proposal<R>>,
    held_bytes: usize,
    grouping: Grouping,
    /// The commit index at the end of the last write.
    committed_by_last_write: u64,
    /// Whether commits wait for this member's disk. False on a leader whose followers keep up and are a quorum by themselves.
    is_disk_awaited: bool,
    /// When the commit index last changed, and since when a commit notice has been pending.
    committed_at: Duration,
    notice_since: Option<Duration>,
    /// Users, members or alarms have changed, against which all followers check their calls.
    is_notice_urgent: bool,
    /// See [`Progress::Idle`].
    due: Option<Duration>,
    batch_slots: usize,
    waiters: Waiters<R>,
    /// The number of waiters that were moved into the running [`Apply`].
    applying_count: usize,
    /// The adaptive limit of waiting requests; see [`Backlog::count_max`].
    waiting_max: usize,
    /// The term of the last applied entry.
    term: u64,
    sweep_due: Duration,
    results: Vec<Applied>,
    log: MemoryLog,
    window: ProposalWindow,
    /// How much applied data may stay in Raft's log, and how much may wait for a flush.
    batch_bytes: usize,
    apply_limit: ApplyLimit,
}

/// By request id.
type Waiters<R> = HashMap<u64, Proposed<R>, BuildHasherDefault<IdHasher>>;

/// A call whose request is in the log, or on its way to the leader.
struct Proposed<R> {
    waiter: Waiter<R>,
    /// Raft's term when it was proposed.
    term: u64,
    /// The encoded request, if it can be retried safely because it can enter the log only in `term`.
    data: Option<Bytes>,
}

impl<R: Copy + Ord> CommitLoop<R> {
    pub fn new(
        replica: Arc<Replica<R>>,
        machine: StateMachine,
        wal: Wal,
        snapshots: Snapshots,
        settings: Settings,
    ) -> Self {
        // An arbiter keeps a fixed number of segments for lagging members, and padding would shorten that history.
        let may_pad = replica.kind() != MemberKind::Arbiter;
        CommitLoop {
            replica,
            applied_index: machine.applied_index(),
            machine: Some(machine),
            received: None,
            committed: VecDeque::new(),
            applying_count: 0,
            writer: LogWriter::new(wal, snapshots, settings.sync, may_pad),
            requests: Requests::default(),
            held: Vec::new(),
            held_bytes: 0,
            grouping: Grouping::new(settings.group_wait, settings.sync.interval),
            committed_by_last_write: 0,
            is_disk_awaited: true,
            committed_at: Duration::ZERO,
            notice_since: None,
            is_notice_urgent: false,
            due: None,
            batch_slots: 0,
            waiters: HashMap::default(),
            waiting_max: Backlog::default().count_max,
            term: 0,
            sweep_due: Duration::ZERO,
            results: Vec::new(),
            log: MemoryLog::new(settings.catch_up_entries),
            window: ProposalWindow::default(),
            batch_bytes: usize::MAX,
            apply_limit: ApplyLimit::NONE,
            settings,
        }
    }

    /// Whether a write has to come before the next turn.
    pub fn has_to_write(&self) -> bool {
        self.writer.has_to_write()
    }

    /// Whether a write has begun and not ended.
    fn is_writing(&self) -> bool {
        self.writer.is_writing()
    }

    /// Whether the next write should run on another thread, while turns continue.
    pub fn offloads(&self) -> bool {
        self.writer.offloads()
    }

    /// Whether a thread that takes turns is in a write or an apply.
    pub fn is_blocked(&self) -> bool {
        self.writer.is_writing_inline() || self.is_applying()
    }

    /// How long the last write of entries or votes took, if there was one.
    pub fn write_took(&self) -> Option<Duration> {
        self.writer.took()
    }

    /// The write that has to come before the next turn, if any: to be [run](Write::run), and then
    /// [ended](Self::end_write).
    ///
    /// # Errors
    /// As [`turn`](Self::turn).
    pub fn begin_write(
        &mut self,
        environment: &mut impl CommitEnvironment<ReplyTo = R>,
    ) -> Result<Option<Write>, Failure> {
        if !self.has_to_write() {
            return Ok(None);
        }
        // Timed from the first attempt: a leader whose writes stall transfers the leadership.
        self.replica.write_begins(environment.now());
        hit("raftBeforeSave");
        self.writer.begin(environment)
    }

    /// Completes a write that has run. A turn must follow.
    ///
    /// # Errors
    /// As [`turn`](Self::turn).
    pub fn end_write(
        &mut self,
        write: Write,
        environment: &mut impl CommitEnvironment<ReplyTo = R>,
    ) -> Result<(), Failure> {
        if let Ended::Written(received) = self.writer.end(write, environment)? {
            self.replica.write_ended();
            if self.is_writing() {
                self.replica.write_begins(environment.now());
            }
            if let Some(snapshot) = received {
                self.snapshot_written(snapshot, environment);
            }
        }
        hit("raftAfterSave");
        Ok(())
    }

    /// Passes waiting requests to Raft, and processes Raft's output.
    ///
    /// # Errors
    /// A failure of the disk or damaged data. Nothing may be answered any more; the process must end.
    pub fn turn(
        &mut self,
        environment: &mut impl CommitEnvironment<ReplyTo = R>,
    ) -> Result<Progress, Failure> {
        if checks_invariants() {
            self.check_invariants();
        }
        if self.is_applying() && is_on(Mutant::ElectionsWaitForApply) {
            return Ok(Progress::Stalled);
        }
        if self.writer.is_full() {
            return Ok(self.refuse_all(environment));
        }
        if self.writer.is_congested() {
            return Ok(Progress::Stalled);
        }
        let mut requests = std::mem::take(&mut self.requests);
        environment.take_requests(&mut requests, self.backlog());
        let (is_idle, is_closed) = (requests.is_empty(), requests.is_closed);
        self.drop_given_up(&mut requests);
        let now = environment.now();
        let output = self.turn_raft(&mut requests, now, environment);
        let paced_until = self.writer.pace(now);
        self.requests = requests;
        if let Some(output) = output {
            self.process_output(output, environment)?;
            return Ok(Progress::Busy);
        }
        if !is_idle || self.has_to_write() || self.has_to_apply() {
            return Ok(Progress::Busy);
        }
        if is_closed && paced_until.is_none() && !self.is_writing() && !self.is_applying() {
            self.write_commit_index();
            if let Some(mut write) = self.begin_write(environment)? {
                write.run();
                self.end_write(write, environment)?;
            }
            return Ok(Progress::Closed);
        }
        if retcd_failpoints::IS_ACTIVE && !self.is_writing() {
            // etcd reaches these failpoints with every heartbeat, so an idle member reaches them too.
            hit("raftBeforeSave");
            hit("raftAfterSave");
            self.replica.write_ended();
        }
        let (has_unwritten, batch_slots) = (self.writer.has_unwritten(), self.batch_slots);
        let apply_due =
            (!self.committed.is_empty() && !self.is_applying()).then(|| now + HELD_POLL);
        let due = self.due.into_iter().chain(paced_until).chain(apply_due).min();
        Ok(Progress::Idle { has_unwritten, due, batch_slots })
    }

    /// Schedules a write of the buffered commit index. Call this when the member is idle.
    pub fn write_commit_index(&mut self) {
        self.writer.mark_due();
    }

    /// Refuses all waiting requests, because the log's disk is full.
    fn refuse_all(&mut self, environment: &mut impl CommitEnvironment<ReplyTo = R>) -> Progress {
        let mut requests = std::mem::take(&mut self.requests);
        environment.take_requests(&mut requests, self.backlog());
        self.drop_given_up(&mut requests);
        let refusal = || RpcError::other(Code::ResourceExhausted, LOG_IS_FULL);
        for waiter in requests.proposals.drain(..).filter_map(|proposal| proposal.waiter) {
            environment.answer(waiter.reply_to, Err(refusal()));
        }
        for command in requests.commands.drain(..) {
            match command {
                Command::ChangeMembers { waiter, .. } => {
                    environment.answer(waiter.reply_to, Err(refusal()));
                }
                Command::SnapshotSaved(record) => self.writer.push_snapshot(record),
                Command::RemoveAbsent(_) => {}
            }
        }
        environment.post(false);
        let is_closed = requests.is_closed;
        self.requests = requests;
        if is_closed { Progress::Closed } else { Progress::Stalled }
    }

    fn check_invariants(&self) {
        let replica = &self.replica;
        assert!(self.requests.is_empty(), "a turn handles all requests that it takes");
        assert_eq!(self.held_bytes, data_bytes(&self.held), "held proposals are accounted for");
        let is_proposed = |held: &Proposal<R>| self.waiters.contains_key(&held.id);
        assert!(!self.held.iter().any(is_proposed), "a request is not proposed twice");
        assert!(!replica.is_linearizable() || replica.is_sole_voter(), "reads need a read index");
        assert!(!replica.is_linearizable() || replica.is_leader(), "followers need a read index");
        assert!(self.applied_index <= replica.raft().commit_index(), "applied before the commit");
        if let Some(machine) = &self.machine {
            assert_eq!(machine.applied_index(), self.applied_index, "only this loop applies");
            assert_eq!(self.applying_count, 0, "an apply returns its waiters");
            let next = self.committed.front().map_or(0, |entry| entry.index);
            let restored = self.replica.raft().is_restoring();
            assert!(
                restored || next <= self.applied_index + 1,
                "entries are applied without a gap"
            );
        }
    }

    fn backlog(&self) -> Backlog {
        let unapplied = self.log.bytes_after(self.applied_index);
        Backlog {
            count: self.held.len() + self.waiters.len() + self.applying_count,
            bytes: self.held_bytes + unapplied,
            count_max: self.waiting_max,
        }
    }
}

/// Requests and Raft: steps 2 and 3.
impl<R: Copy + Ord> CommitLoop<R> {
    fn turn_raft(
        &mut self,
        requests: &mut Requests<R>,
        now: Duration,
        environment: &mut impl CommitEnvironment<ReplyTo = R>,
    ) -> Option<Output> {
        let replica = self.replica.clone();
        let written = self.writer.take_written();
        let mut raft = replica.raft();
        if let Some(written) = &written {
            raft.persisted(written.number);
            if written.has_entries() && self.writer.has_slow_syncs() {
                let index =
                    std::mem::replace(&mut self.committed_by_last_write, raft.commit_index());
                self.is_disk_awaited = !raft.is_on_quorum_of_followers(index);
            }
        }
        raft.applied(self.applied_index);
        raft.set_has_watchers(environment.has_watchers());
        let writes_fast = self.write_took().is_some_and(|took| took < self.settings.group_wait);
        raft.set_turns_are_prompt(writes_fast || self.writer.offloads());
        (self.due, self.batch_slots) = (None, 0);
        self.propose(&mut raft, requests, now, environment);
        self.run_commands(&mut raft, requests, environment);
        self.send_commit_index(&mut raft, now);
        self.limit_apply(&raft, environment);
        // A snapshot replaces the log, so the entries before it must be applied first.
        let must_wait = raft.has_snapshot() && (self.is_applying() || self.has_to_apply());
        let output = (raft.has_output() && !must_wait).then(|| raft.take_output());
        let (is_leader, is_published) = (raft.is_leader(), replica.is_published(&raft));
        environment.set_logged_index(raft.logged_index());
        drop(raft);
        if !is_published && (output.is_some() || !is_on(Mutant::LeaderChangeWaitsForDisk)) {
            replica.publish_leadership(environment);
        }
        if output.is_some() {
            hit(if is_leader { "raftBeforeLeaderSend" } else { "raftBeforeFollowerSend" });
        }
        if let Some(written) = written {
            environment.send(written.messages);
        }
        let output = output.map(|mut output| {
            environment.output_taken(&output);
            environment.send(std::mem::take(&mut output.messages));
            if is_on(Mutant::PromiseBeforeSync) {
                environment.send(std::mem::take(&mut output.messages_after_persist));
            }
            output
        });
        environment.post(false);
        output
    }

    fn propose(
        &mut self,
        raft: &mut Node,
        requests: &mut Requests<R>,
        now: Duration,
        environment: &mut impl CommitEnvironment<ReplyTo = R>,
    ) {
        let proposals = &mut requests.proposals;
        if !self.held.is_empty() && raft.leader() != 0 {
            self.take_held(proposals, now);
        }
        let leading_term = raft.is_leader().then(|| raft.term());
        if !is_on(Mutant::DeposedLeaderRevokes) {
            proposals.retain(|proposal| {
                proposal.leaders_term.is_none() || proposal.leaders_term == leading_term
            });
        }
        let count = proposals.len() + raft.forwarded_count();
        let wait = if self.writer.has_slow_syncs() && raft.leader() != 0 {
            self.grouping.with_slow_syncs(raft.is_leader(), count, now)
        } else if raft.is_leader() {
            self.grouping.with_fast_syncs(raft, self.replica.is_sole_voter(), count, now)
        } else {
            None
        };
        if let Some(Wait { until, batch_slots }) = wait.filter(|_| !requests.is_closed) {
            (self.due, self.batch_slots) = (Some(until), batch_slots);
            self.held_bytes += data_bytes(proposals);
            self.held.append(proposals);
            return;
        }
        if count == 0 {
            return;
        }
        // A running apply has the waiters.
        let is_pending = |id| self.machine.is_none() || self.waiters.contains_key(&id);
        let fitting = self.window.fitting(proposals, raft.proposal_window_bytes(), is_pending);
        let mut later = proposals.split_off(fitting);
        if fitting + raft.forwarded_count() > 0 {
            self.propose_now(raft, proposals, now, environment);
        }
        if !later.is_empty() {
            self.due = Some(now + HELD_POLL);
            self.held_bytes += data_bytes(&later);
            self.held.append(&mut later);
        }
    }

    /// Empties `proposals`. Those that Raft refuses are held.
    fn propose_now(
        &mut self,
        raft: &mut Node,
        proposals: &mut Vec<Proposal<R>>,
        now: Duration,
        environment: &mut impl CommitEnvironment<ReplyTo = R>,
    ) {
        environment.proposed(proposals);
        match raft.propose(proposals.iter().map(|proposal| proposal.data.clone()).collect()) {
            Ok(()) => {
                let (term, is_final) = (raft.term(), raft.proposes_for_term());
                self.window.add(proposals);
                for Proposal { id, data, waiter, .. } in proposals.drain(..) {
                    if let Some(waiter) = waiter {
                        let data = Some(data).filter(|_| is_final);
                        self.waiters.insert(id, Proposed { waiter, term, data });
                    }
                }
            }
            Err(refusal) => {
                if refusal == Refusal::LeaderTransfer {
                    // If the transfer fails, no other event may wake the loop.
                    self.due = Some(now + HELD_POLL);
                }
                self.held_bytes += data_bytes(proposals);
                self.held.append(proposals);
            }
        }
    }

    /// Sends the commit index at once to followers with waiting clients. The others get it with the next entries, after
    /// `notice_wait`, or at once if commits are rare or urgent.
    fn send_commit_index(&mut self, raft: &mut Node, now: Duration) {
        let wait = self.settings.notice_wait;
        let mut is_due = self.notice_since.is_some_and(|since| now >= since + wait);
        is_due |= std::mem::take(&mut self.is_notice_urgent);
        if raft.commit_index() > self.replica.committed() {
            is_due |= now >= self.committed_at + 2 * wait;
            self.committed_at = now;
        }
        let audience = if is_due { Audience::All } else { Audience::Waiting };
        if raft.send_commit_index(audience) {
            let due = *self.notice_since.get_or_insert(now) + wait;
            self.due = Some(self.due.map_or(due, |other| other.min(due)));
        } else {
            self.notice_since = None;
        }
    }

    /// Drops the proposals whose callers have timed out or cancelled them. Proposals that are already in the log only lose
    /// their waiters.
    fn drop_given_up(&mut self, requests: &mut Requests<R>) {
        if requests.cancelled.is_empty() {
            return;
        }
        debug_assert!(requests.cancelled.is_sorted());
        for proposals in [&mut requests.proposals, &mut self.held] {
            proposals.retain(|proposal| proposal.is_wanted(&requests.cancelled));
        }
        self.held_bytes = data_bytes(&self.held);
        self.waiters.retain(|_, proposed| {
            requests.cancelled.binary_search(&proposed.waiter.reply_to).is_err()
        });
        requests.cancelled.clear();
    }

    /// Puts the proposals that have waited for a leader in front of the new ones, without those whose callers have just
    /// timed out.
    fn take_held(&mut self, proposals: &mut Vec<Proposal<R>>, now: Duration) {
        let mut held = std::mem::take(&mut self.held);
        self.held_bytes = 0;
        held.retain(|proposal| proposal.waiter.is_none_or(|waiter| waiter.deadline > now));
        held.append(proposals);
        *proposals = held;
    }

    fn run_commands(
        &mut self,
        raft: &mut Node,
        requests: &mut Requests<R>,
        environment: &mut impl CommitEnvironment<ReplyTo = R>,
    ) {
        for command in requests.commands.drain(..) {
            match command {
                Command::SnapshotSaved(record) => self.writer.push_snapshot(record),
                Command::RemoveAbsent(removal) => self.replica.propose_removal(raft, removal),
                Command::ChangeMembers { change, waiter } => {
                    match raft.propose_conf_change(&change) {
                        Ok(()) => {
                            let proposed = Proposed { waiter, term: raft.term(), data: None };
                            self.waiters.insert(change.id, proposed);
                        }
                        Err(refusal) => {
                            environment.answer(waiter.reply_to, Err(refused_change(refusal)));
                        }
                    }
                }
            }
        }
        self.batch_bytes = raft.window_bytes() / 2;
        let bytes_max = self.settings.catch_up_bytes.min(self.batch_bytes);
        if let Some(index) = self.log.cut(raft.applied_index(), bytes_max) {
            raft.evict_entries(index);
        }
        raft.keep_entries(self.log.kept_entries(self.replica.reader.record_totals()));
    }
}

/// Raft's output.
impl<R: Copy + Ord> CommitLoop<R> {
    /// Publishes the commit index, and queues the committed entries for the next apply and the rest for the next write.
    fn process_output(
        &mut self,
        output: Output,
        environment: &mut impl CommitEnvironment<ReplyTo = R>,
    ) -> Result<(), Failure> {
        if let Some(hard_state) = &output.persist.hard_state {
            self.replica.set_committed(hard_state.commit);
        }
        self.replica.answer_reads(&output.read_states, environment);
        let Output { number, persist, messages_after_persist: messages, committed, .. } = output;
        self.add_committed(committed);
        if persist.must_sync {
            self.replica.write_begins(environment.now());
        }
        if persist.snapshot.is_some() {
            self.log.clear();
        }
        self.log.add(&persist.entries);
        self.writer.push(Unwritten { number, persist, messages }, self.is_disk_awaited)
    }
}

/// The answer to a membership change that Raft refuses.
fn refused_change(refusal: Refusal) -> RpcError {
    match refusal {
        Refusal::NoLeader => RpcError::NoLeader,
        Refusal::LeaderTransfer | Refusal::TooManyUncommitted | Refusal::ConfChangePending => {
            RpcError::ProposalDropped
        }
    }
}

/// Hashes request ids, which count up: their low bits already spread well.
#[derive(Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("only u64 keys are hashed");
    }

    fn write_u64(&mut self, id: u64) {
        // The table takes its control byte from the high bits, which do not change: spread them.
        self.0 = id.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}
