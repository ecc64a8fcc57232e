//! [`Library`]: the wrapper around the `raft` crate's `RawNode`, which no other file accesses.
//!
//! Several methods use fields that the crate exposes but does not document as stable. So its version is pinned, and each such
//! method states the behaviour that it relies on. Review this file before an upgrade.

use std::mem;

use raft::eraftpb::{self, Message};
use raft::{GetEntriesContext, Progress, ProgressState, RawNode, SnapshotStatus};
use retcd_api::raftpb;
use retcd_mutants::{Mutant, is_on};

use crate::log::Log;
use crate::node::Node;
use crate::read_index::read_states;
use crate::{Error, Output, Persist, ReadState, Role, SoftState, convert, logger};

pub(crate) struct Library(RawNode<Log>);

/// The library's state, read-only.
impl Node {
    pub fn id(&self) -> u64 {
        self.library.0.raft.id
    }

    pub fn term(&self) -> u64 {
        self.library.0.raft.term
    }

    /// The leader's id, 0 when none is known.
    pub fn leader(&self) -> u64 {
        self.library.0.raft.leader_id
    }

    /// Whether an election timeout has passed without a message from the leader. A learner never campaigns, so it keeps its
    /// [`leader`](Self::leader).
    pub fn is_leader_silent(&self) -> bool {
        self.library.0.raft.election_elapsed >= self.library.0.raft.election_timeout()
    }

    pub fn role(&self) -> Role {
        self.library.0.raft.state.into()
    }

    pub fn is_leader(&self) -> bool {
        self.role() == Role::Leader
    }

    pub fn commit_index(&self) -> u64 {
        self.library.0.raft.raft_log.committed
    }

    /// The applied index, without entries that were applied early and are not durable here yet.
    pub fn applied_index(&self) -> u64 {
        self.library.0.raft.raft_log.applied
    }

    pub fn last_index(&self) -> u64 {
        self.library.0.raft.raft_log.last_index()
    }

    /// The term of the entry at `index`, if the log in memory has that entry or the next one.
    pub fn term_of(&self, index: u64) -> Option<u64> {
        let term = self.library.0.raft.raft_log.term(index).ok();
        term.filter(|term| *term != 0 && index >= self.first_index() - 1)
    }

    /// The approximate size of the entries that no output has taken yet.
    pub(crate) fn untaken_bytes(&self) -> usize {
        self.library.0.raft.raft_log.unstable.entries_size
    }

    pub(crate) fn vote(&self) -> u64 {
        self.library.0.raft.vote
    }

    /// The last entry that is durable in this member's log.
    pub(crate) fn persisted_index(&self) -> u64 {
        self.library.0.raft.raft_log.persisted
    }

    pub(crate) fn is_commit_of_term(&self) -> bool {
        self.library.0.raft.commit_to_current_term()
    }

    pub(crate) fn transferee(&self) -> Option<u64> {
        self.library.0.raft.lead_transferee
    }

    /// The index that a leader must apply before it accepts a membership change. A new leader assumes that its last entry is a change.
    pub(crate) fn pending_change(&self) -> Option<u64> {
        Some(self.library.0.raft.pending_conf_index).filter(|index| *index > self.applied_index())
    }

    pub(crate) fn uncommitted_bytes(&self) -> u64 {
        self.library.0.raft.uncommitted_size() as u64
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.library.0.raft.promotable()
    }

    /// Whether the next tick starts an election.
    pub(crate) fn is_election_due(&self) -> bool {
        let raft = &self.library.0.raft;
        !self.is_leader() && raft.election_elapsed + 1 >= raft.randomized_election_timeout()
    }
}

impl Library {
    pub(crate) fn new(config: &raft::Config, log: Log) -> Result<Self, Error> {
        let node = RawNode::new(config, log, &logger::logger());
        node.map(Library).map_err(|error| Error::InvalidState(error.to_string()))
    }

    pub(crate) fn tick(&mut self) {
        self.0.tick();
    }

    /// Steps a message, and returns the messages that it has caused.
    pub(crate) fn step(&mut self, message: Message) -> raft::Result<&mut [Message]> {
        let before = self.outbox().len();
        self.0.step(message)?;
        Ok(&mut self.outbox()[before..])
    }

    /// Whether a response rejects entries that its sender has acknowledged. The library would send them again, or a snapshot:
    /// version 0.7.0 lacks the fix of tikv/raft-rs#557.
    pub(crate) fn rejects_matched(&self, response: &Message) -> bool {
        let hint = || match response.log_term {
            0 => response.reject_hint,
            term => self.0.raft.raft_log.find_conflict_by_term(response.reject_hint, term).0,
        };
        let is_behind = |progress: &Progress| {
            progress.state == ProgressState::Probe
                && (response.index <= progress.matched || hint() < progress.matched)
        };
        response.reject
            && response.term == self.0.raft.term
            && self.members().get(response.from).is_some_and(is_behind)
    }

    /// The unsent messages. Without `batch_append` the library only appends to them, so they may be changed or taken.
    pub(crate) fn outbox(&mut self) -> &mut Vec<Message> {
        &mut self.0.raft.msgs
    }

    pub(crate) fn has_output(&self) -> bool {
        self.0.has_ready()
    }

    /// Takes the next output, and all unsent messages. Its entries move to the [`Log`], where the library reads them from now on.
    pub(crate) fn take_output(&mut self) -> (Output, Vec<Message>) {
        let messages = mem::take(self.outbox());
        let mut ready = self.0.ready();
        let convert_all = |all: Vec<_>| all.into_iter().map(convert::entry_from_raft).collect();
        let snapshot = Some(ready.snapshot()).filter(|snapshot| !snapshot.is_empty());
        if let Some(metadata) = snapshot.map(eraftpb::Snapshot::get_metadata) {
            self.log_mut().restore(metadata.index, metadata.term);
        }
        let soft_state = ready.ss().map(|state| (state.leader_id, state.raft_state.into()));
        let output = Output {
            number: ready.number(),
            persist: Persist {
                snapshot: snapshot.cloned().map(convert::snapshot_from_raft),
                entries: convert_all(ready.take_entries()),
                hard_state: ready.hs().map(convert::hard_state_from_raft),
                must_sync: ready.must_sync(),
            },
            committed: convert_all(ready.take_committed_entries()),
            read_states: read_states(ready.take_read_states()),
            soft_state: soft_state.map(|(leader, role)| SoftState { leader, role }),
            ..Output::default()
        };
        self.log_mut().append(output.persist.entries.clone());
        self.0.advance_append_async(ready);
        (output, messages)
    }

    pub(crate) fn persisted(&mut self, number: u64) {
        self.0.on_persist_ready(number);
        if is_on(Mutant::CommitAlone) && self.0.raft.state == raft::StateRole::Leader {
            let (term, log) = (self.0.raft.term, &mut self.0.raft.raft_log);
            log.maybe_commit(log.persisted, term);
        }
    }

    /// The library panics unless the entry at `index` is committed and durable here.
    pub(crate) fn applied(&mut self, index: u64, conf_state: &raftpb::ConfState) {
        self.0.advance_apply_to(index);
        self.log_mut().set_applied(index, conf_state);
    }

    pub(crate) fn log(&self) -> &Log {
        self.0.store()
    }

    pub(crate) fn log_mut(&mut self) -> &mut Log {
        self.0.mut_store()
    }

    /// The entries in `(after, last]`, including unstable ones, limited to `bytes_max`. `None` if any are compacted.
    pub(crate) fn entries(
        &self,
        after: u64,
        last: u64,
        bytes_max: u64,
    ) -> Option<Vec<raftpb::Entry>> {
        let context = GetEntriesContext::empty(false);
        let entries = self.0.raft.raft_log.slice(after + 1, last + 1, bytes_max, context).ok()?;
        Some(entries.into_iter().map(convert::entry_from_raft).collect())
    }

    /// Appends and commits the entries that follow the commit index. They replace conflicting entries, and cause no response.
    pub(crate) fn append_committed(&mut self, entries: &[eraftpb::Entry]) {
        let log = &mut self.0.raft.raft_log;
        let (index, term) = (log.committed, log.term(log.committed).unwrap_or_default());
        log.maybe_append(index, term, index + entries.len() as u64, entries);
    }

    /// Whether a received snapshot waits for the next output.
    pub(crate) fn has_snapshot(&self) -> bool {
        self.0.snap().is_some()
    }

    /// The members and their progress. A received snapshot replaces them at once, before it is applied.
    pub(crate) fn members(&self) -> &raft::ProgressTracker {
        self.0.raft.prs()
    }

    pub(crate) fn change_members(
        &mut self,
        change: &eraftpb::ConfChange,
    ) -> raft::Result<raftpb::ConfState> {
        self.0.apply_conf_change(change).map(convert::conf_state_from_raft)
    }

    /// Sends an append even if there are no new entries. If the log reports its entries as
    /// temporarily unavailable, the library sends nothing and leaves the progress unchanged.
    pub(crate) fn send_append(&mut self, to: u64) {
        self.0.raft.send_append(to);
    }

    /// Sends an append without entries that follows those in flight. The library sends none to a
    /// paused member.
    pub(crate) fn send_empty_append(&mut self, to: u64) {
        let raft = &self.0.raft;
        let progress = raft.prs().get(to).filter(|it| it.state == ProgressState::Replicate);
        let Some(index) = progress.map(|progress| progress.next_idx - 1) else { return };
        let mut append = Message {
            msg_type: eraftpb::MessageType::MsgAppend,
            from: raft.id,
            to,
            term: raft.term,
            commit: raft.raft_log.committed,
            ..Message::default()
        };
        match raft.raft_log.term(index) {
            Ok(term) if term != 0 => (append.index, append.log_term) = (index, term),
            // The log is compacted beyond these entries, so the member needs a snapshot.
            Ok(_) | Err(_) => return self.report_unreachable(to),
        }
        self.outbox().push(append);
    }

    /// The approximate size of the entries that a member has not acknowledged; `None` if some of them are compacted.
    pub(crate) fn backlog_bytes(&self, of: u64) -> Option<u64> {
        let stable = self.log().bytes_after(self.members().get(of)?.matched)?;
        Some(stable + self.0.raft.raft_log.unstable.entries_size as u64)
    }

    /// Limits in-flight appends to a member. Must be repeated: the library resets the limit when it re-creates the member's progress.
    pub(crate) fn limit_inflight(&mut self, to: u64, appends: usize) {
        let appends = appends.min(self.0.raft.max_inflight);
        self.0.raft.adjust_max_inflight_msgs(to, appends);
    }

    /// Stops sending entries to a member, by making it wait for a snapshot whose index no log reaches. Returns false if the member
    /// is unknown, or if the end of a real snapshot has to be reported first.
    pub(crate) fn pause_appends(&mut self, to: u64) -> bool {
        const NEVER: u64 = u64::MAX / 2;
        let may_pause = |progress: &&mut Progress| {
            progress.state != ProgressState::Snapshot || progress.pending_snapshot == NEVER
        };
        let progress = self.0.raft.mut_prs().get_mut(to).filter(may_pause);
        progress.map(|progress| progress.become_snapshot(NEVER)).is_some()
    }

    /// Ends [`pause_appends`](Self::pause_appends) for a member that has the entries up to `index`.
    pub(crate) fn resume_appends(&mut self, to: u64, index: u64) {
        let Some(progress) = self.0.raft.mut_prs().get_mut(to) else { return };
        progress.snapshot_failure();
        progress.become_probe();
        progress.next_idx = progress.next_idx.max(index + 1);
    }

    /// Forgets what a member has acknowledged, and replicates to it as to a new member. A lower
    /// match index never lowers the commit index.
    pub(crate) fn reset_progress(&mut self, to: u64) {
        let Some(progress) = self.0.raft.mut_prs().get_mut(to) else { return };
        progress.matched = 0;
        progress.become_probe();
        self.send_append(to);
    }

    pub(crate) fn report_unreachable(&mut self, id: u64) {
        self.0.report_unreachable(id);
    }

    pub(crate) fn report_snapshot(&mut self, id: u64, delivered: bool) {
        let status = if delivered { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.0.report_snapshot(id, status);
    }

    /// The library panics if a member wins an election before its log is durable.
    pub(crate) fn campaign(&mut self) {
        // Only messages from peers cause errors.
        let _ = self.0.campaign();
    }

    pub(crate) fn campaign_at_next_tick(&mut self) {
        self.0.raft.election_elapsed = self.0.raft.randomized_election_timeout();
    }

    /// Replaces the timeout that the library draws from an unseeded generator at each change of role.
    pub(crate) fn set_election_timeout(&mut self, ticks: usize) {
        self.0.raft.set_randomized_election_timeout(ticks);
    }

    pub(crate) fn transfer_leader(&mut self, to: u64) {
        self.0.transfer_leader(to);
    }

    /// Becomes a follower without a leader. The vote is kept unless the term changes.
    pub(crate) fn step_down(&mut self, term: u64) {
        self.0.raft.become_follower(term, raft::INVALID_ID);
    }

    /// Unlike [`step_down`](Self::step_down), this does not restart the election timer.
    pub(crate) fn forget_leader(&mut self) {
        self.0.raft.leader_id = raft::INVALID_ID;
    }

    /// The number of requests in the running read rounds.
    pub(crate) fn pending_reads(&self) -> usize {
        self.0.raft.read_only.pending_read_count()
    }

    /// Queues a read without sending heartbeats. The library answers it when a later read is confirmed.
    pub(crate) fn queue_read(&mut self, request: Message) {
        let (index, id) = (self.0.raft.raft_log.committed, self.0.raft.id);
        self.0.raft.read_only.add_request(index, request, id);
    }

    pub(crate) fn take_read_states(&mut self) -> Vec<ReadState> {
        read_states(mem::take(&mut self.0.raft.read_states))
    }
}
