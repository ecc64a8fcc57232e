//! Raft node: takes messages and ticks, and returns outputs.
//!
//! The `raft` crate keeps processing messages and ticks, and producing messages, while its caller writes to disk. [`Node`]
//! makes that safe and deterministic:
//!
//! - **Only messages that depend on the disk wait for it.** The library decides this by role alone; here it is decided
//!   per message (see [`needs_no_sync`]). So a follower's response to a heartbeat does not wait, but a single voter's
//!   first messages to its learners do, since their term is not durable yet.
//! - **No election with entries in flight.** The library assumes that a candidate's log is durable and panics
//!   otherwise; here elections wait for the disk.
//! - **Election timeouts come from the seed**, with a new one at each change of term or role.

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;

use bytes::Bytes;
use raft::eraftpb::{self, Message, MessageType};
use retcd_api::raftpb::{self, EntryType};
use retcd_mutants::{Mutant, checks_invariants, is_on};

use crate::arbiter::Arbiter;
use crate::catch_up::CatchUps;
use crate::commit_notices::{CommitNotices, Confirmed};
use crate::early_apply::CommittedOutput;
use crate::extensions::{self, FollowerState, MemoryState, Subscribe};
use crate::flow_control::FlowControl;
use crate::forwarding::Forwarding;
use crate::journal::{Call, Journal};
use crate::library::Library;
use crate::memory_limits::MemoryLimits;
use crate::priority::Priorities;
use crate::random::Random;
use crate::relay::Relay;
use crate::reports::Reports;
use crate::{Config, Error, InitialState, Output, ReadState, Refusal, Role, check, convert};

/// The Raft node of one member. See the crate documentation for how to drive it.
#[expect(clippy::struct_excessive_bools, reason = "they are independent settings")]
pub struct Node {
    pub(crate) library: Library,
    /// Read requests that wait for this leader's first commit, or for the next heartbeat round.
    pub(crate) waiting_reads: Vec<Message>,
    /// The number of read rounds that this process has started.
    pub(crate) read_rounds: u64,
    /// See [`set_overlaps_reads`](Node::set_overlaps_reads).
    pub(crate) overlaps_reads: bool,
    /// Used only while this member leads.
    pub(crate) notices: CommitNotices,
    /// The position acknowledged to the current leader since the last tick.
    pub(crate) confirmed: Option<Confirmed>,
    pub(crate) has_watchers: bool,
    /// See [`set_turns_are_prompt`](Node::set_turns_are_prompt).
    turns_are_prompt: bool,
    pub(crate) forwarding: Forwarding,
    pub(crate) flow: FlowControl,
    pub(crate) limits: MemoryLimits,
    pub(crate) catch_ups: CatchUps,
    pub(crate) relay: Relay,
    /// `None` unless this member is an arbiter.
    pub(crate) arbiter: Option<Arbiter>,
    /// See [`forbid_campaigns`](Node::forbid_campaigns).
    pub(crate) never_campaigns: bool,
    pub(crate) priorities: Priorities,
    pub(crate) reports: Reports,
    /// See [`set_kinds`](Node::set_kinds).
    pub(crate) observers: Vec<u64>,
    pub(crate) arbiters: Vec<u64>,
    /// See [`granted_votes`](Node::granted_votes).
    pub(crate) granted_votes: u64,
    max_uncommitted_bytes: u64,
    random: Random,
    pub(crate) election_ticks: usize,
    election_timeouts: Range<usize>,
    election_timeout: usize,
    /// As of the last [`Node::update`].
    last_state: ElectionState,
    /// Term and vote that are on disk.
    pub(crate) durable_ballot: Ballot,
    /// The outputs that were taken but not persisted, oldest first.
    pub(crate) in_flight: VecDeque<InFlight>,
    pub(crate) committed_output: CommittedOutput,
    /// Raft's configuration as of the last applied entry.
    pub(crate) conf_state: raftpb::ConfState,
    /// The snapshot that was output and is not applied yet. The library already uses its configuration.
    restored: Option<raftpb::SnapshotMetadata>,
    /// The highest index that this member is known to have acknowledged and then lost from its disk. Until its log reaches that
    /// index again, the member neither votes nor campaigns, since it could elect a leader that lacks committed entries.
    lost_index: u64,
    /// The commit index at the last check of the invariants.
    pub(crate) checked_commit: u64,
    pub(crate) journal: Option<Box<Journal>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ballot {
    pub(crate) term: u64,
    vote: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ElectionState {
    term: u64,
    role: Role,
    leader: u64,
}

/// An output that is being written to disk.
#[derive(Debug)]
pub(crate) struct InFlight {
    number: u64,
    pub(crate) ballot: Ballot,
}

/// Driving the node.
impl Node {
    /// Starts a node from the state on disk.
    ///
    /// # Errors
    /// The configuration is out of range, or the state is inconsistent.
    pub fn new(config: &Config, initial: InitialState) -> Result<Self, Error> {
        let initial = initial.checked()?;
        let raft_config = config.to_raft(initial.applied)?;
        let hard_state = initial.hard_state;
        let conf_state = initial.conf_state.clone();
        let committed_output = CommittedOutput::at(initial.applied);
        let mut log = initial.into_log();
        log.sends_snapshots = !config.is_arbiter || is_on(Mutant::ArbiterSendsDatabase);
        let mut random = Random::new(config.seed);
        let election_timeout = random.in_range(config.election_timeouts());
        let mut node = Self {
            library: Library::new(&raft_config, log)?,
            waiting_reads: Vec::new(),
            read_rounds: 0,
            overlaps_reads: false,
            notices: CommitNotices::default(),
            confirmed: None,
            has_watchers: false,
            turns_are_prompt: false,
            forwarding: Forwarding::default(),
            flow: FlowControl::default(),
            limits: MemoryLimits::default(),
            catch_ups: CatchUps::default(),
            relay: Relay::new(config),
            arbiter: config.is_arbiter.then(Arbiter::default),
            never_campaigns: false,
            priorities: Priorities::new(config.priority),
            reports: Reports::default(),
            observers: Vec::new(),
            arbiters: Vec::new(),
            granted_votes: 0,
            max_uncommitted_bytes: config.max_uncommitted_bytes,
            random,
            election_ticks: config.election_ticks,
            election_timeouts: config.election_timeouts(),
            election_timeout,
            last_state: ElectionState { term: hard_state.term, role: Role::Follower, leader: 0 },
            durable_ballot: Ballot { term: hard_state.term, vote: hard_state.vote },
            in_flight: VecDeque::new(),
            committed_output,
            conf_state,
            restored: None,
            lost_index: 0,
            checked_commit: 0,
            journal: None,
        };
        node.note_log_start(node.first_index());
        node.update();
        Ok(node)
    }

    /// One tick of the caller's clock: `heartbeat_ticks` and `election_ticks` count these.
    ///
    /// While entries are being written, a member whose election is due ignores ticks until they are durable.
    pub fn tick(&mut self) {
        self.tick_relay();
        self.tick_arbiter();
        self.tick_priority();
        self.tick_lag();
        self.tick_catch_ups();
        self.limits.tick(self.election_ticks);
        self.probe_full_windows();
        if self.is_election_due() && !self.may_campaign() {
            if self.never_campaigns {
                // Let the timeout expire: until then the member refuses to vote.
                self.library.campaign_at_next_tick();
            }
            return;
        }
        self.confirmed = None;
        if !self.in_flight.is_empty() && self.forwarded_count() > 0 {
            // The write is slow, so stop batching forwarded proposals. Refused ones are dropped, except during a leader transfer.
            let _ = self.propose(Vec::new());
        }
        self.library.tick();
        self.update();
    }

    /// Steps a message from another member.
    ///
    /// A forwarded proposal that is refused is dropped, as if the message were lost.
    ///
    /// # Errors
    /// [`Error::Malformed`], [`Error::LocalMessage`] and [`Error::UnknownPeer`]; the message is dropped.
    /// After [`Error::Diverged`] the member must stop.
    pub fn step(&mut self, message: raftpb::Message) -> Result<(), Error> {
        if let Some(request) = Subscribe::read(&message) {
            self.step_subscription(message.from, request);
            return Ok(());
        }
        if extensions::is_relayed(&message) {
            return self.step_relayed(message);
        }
        let memory = MemoryState::read(&message);
        let mut message = convert::message_to_raft(message)?;
        check::message(&message, self.id())?;
        self.check_position(&mut message)?;
        self.note_memory(&message, memory);
        let from = message.from;
        let mut result = Ok(());
        match message.msg_type {
            // See `lost_index`.
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
                if self.has_lost_entries() =>
            {
                return Ok(());
            }
            // This member's own request has come back: it went to the previous leader, which forwarded it here. Only a leader
            // serves it; otherwise two members might forward it to each other forever.
            _ if from == self.id() && !self.is_leader() => return Ok(()),
            // The message is stale: a leader transfers only to a member that has acknowledged the whole log.
            MessageType::MsgTimeoutNow if !self.may_campaign() => return Ok(()),
            MessageType::MsgTimeoutNow if self.is_arbiter() => return Ok(()),
            // The sender retries the proposal with the next leader.
            MessageType::MsgPropose if self.is_arbiter() && self.is_leader() => return Ok(()),
            // Forwarded to a member that no longer leads. The library would reject its term.
            MessageType::MsgTransferLeader if !self.is_leader() => return Ok(()),
            MessageType::MsgReadIndex => self.step_read(message),
            MessageType::MsgPropose if !self.is_for_this_term(&message) => return Ok(()),
            MessageType::MsgPropose if self.may_group(&message) => self.group(message),
            MessageType::MsgPropose if self.must_defer(&message) => self.defer(message),
            _ => {
                self.journal_step(&message);
                result = match self.step_other(message) {
                    Ok(()) => Ok(()),
                    Err(raft::Error::ProposalDropped) => {
                        tracing::debug!("dropped a forwarded proposal");
                        Ok(())
                    }
                    Err(raft::Error::StepPeerNotFound) => Err(Error::UnknownPeer(from)),
                    Err(_) => Err(Error::Malformed("refused by raft")),
                };
            }
        }
        self.update();
        result
    }

    /// Proposes `payloads` as consecutive normal entries, in one step, together with the proposals that followers have
    /// [forwarded](Node::forwarded_count).
    ///
    /// Success means that they are in this leader's log or were sent to the leader, not that they will be committed.
    ///
    /// # Errors
    /// Nothing was proposed. Forwarded proposals are kept during a leader transfer, and otherwise dropped like lost messages.
    pub fn propose(&mut self, payloads: Vec<Bytes>) -> Result<(), Refusal> {
        let forwarded = self.take_forwarded();
        if payloads.is_empty() && forwarded.is_empty() {
            return Ok(());
        }
        let forwarded_entries = forwarded.iter().flat_map(|message| &message.entries);
        let forwarded_bytes = forwarded_entries.map(|entry| entry.data.len()).sum::<usize>();
        let bytes = payloads.iter().map(Bytes::len).sum::<usize>() + forwarded_bytes;
        if let Err(reason) = self.may_propose(bytes as u64) {
            if reason == Refusal::LeaderTransfer {
                self.keep_forwarded(forwarded);
            }
            return Err(reason);
        }
        let mut index = self.last_index();
        let mut entries = Vec::new();
        for mut message in forwarded {
            index += message.entries.len() as u64;
            self.notices.forwarded(message.from, index);
            entries.extend(message.take_entries());
        }
        entries.extend(payloads.into_iter().map(convert::proposal));
        self.step_proposal(entries);
        Ok(())
    }

    /// Whether this member leads and has uncommitted entries.
    pub fn is_replicating(&self) -> bool {
        self.is_leader() && self.uncommitted_count() > 0
    }

    /// How many entries of the log are not committed, as far as this member knows.
    pub fn uncommitted_count(&self) -> usize {
        usize::try_from(self.last_index() - self.commit_index()).unwrap_or(usize::MAX)
    }

    /// Sets whether the caller proposes promptly even during a write, because writes are fast or run on other threads. Otherwise proposals
    /// that are forwarded during a write are replicated at once.
    pub fn set_turns_are_prompt(&mut self, turns_are_prompt: bool) {
        self.turns_are_prompt = turns_are_prompt;
    }

    /// Whether [`take_output`](Node::take_output) may be called, and would return any work.
    pub fn has_output(&self) -> bool {
        if self.in_flight.is_empty() {
            return self.library.has_output();
        }
        self.may_overlap() && (self.library.has_output() || self.next_early().is_some())
    }

    /// Takes all work that has to be done now. Outputs are written in the order in which they are taken.
    ///
    /// An output that is taken before the earlier ones are [written](Node::persisted) also has the committed entries that are
    /// not durable here yet: see [`logged_index`](Node::logged_index).
    pub fn take_output(&mut self) -> Output {
        let overlaps = !self.in_flight.is_empty();
        assert!(!overlaps || self.may_overlap(), "the previous output is still being written");
        self.note_messages();
        let (mut output, messages) = self.library.take_output();
        self.track(&output);
        let (at_once, mut later) = self.split(messages);
        // etcd and older releases would take this member for caught up, and might promote it.
        // They probe it again after each heartbeat.
        if self.is_restoring() && self.reports.informed_term != self.term() {
            later.retain(|message| message.msg_type != MessageType::MsgAppendResponse);
        }
        output.messages = at_once.into_iter().map(|it| self.outgoing(it)).collect();
        output.messages_after_persist = later.into_iter().map(|it| self.outgoing(it)).collect();
        let before = self.committed_output.to_caller;
        self.drop_repeated(&mut output.committed);
        if overlaps {
            self.add_early(&mut output.committed);
        }
        if checks_invariants() {
            self.check_output(&output, before);
            self.check_invariants();
        }
        self.journal_call(Call::TakeOutput(output.number));
        self.write_journal();
        output
    }

    /// Takes only the messages that need no sync: heartbeats, a leader's appends, responses that depend on no durable
    /// state.
    ///
    /// For threads that step messages or ticks while the commit thread waits for the disk. Relay messages are returned only by
    /// this method, never in an output.
    pub fn take_messages(&mut self) -> Vec<raftpb::Message> {
        let mut relayed = self.take_relayed();
        if self.library.outbox().is_empty() {
            return relayed;
        }
        self.note_messages();
        let messages = mem::take(self.library.outbox());
        let (at_once, later) = self.split(messages);
        *self.library.outbox() = later;
        self.write_journal();
        relayed.extend(at_once.into_iter().map(|it| self.outgoing(it)));
        relayed
    }

    /// Takes only the results of [`read_index`](Node::read_index), for threads that do not wait for the commit thread.
    pub fn take_read_states(&mut self) -> Vec<ReadState> {
        self.library.take_read_states()
    }

    /// Reports that the outputs up to `number` are written, and synced if they require that.
    ///
    /// Must be called before their `messages_after_persist` are sent.
    pub fn persisted(&mut self, number: u64) {
        let position = self.in_flight.iter().position(|output| output.number == number);
        let position = position.unwrap_or_else(|| panic!("output {number} is not being written"));
        self.durable_ballot = self.in_flight[position].ballot;
        self.in_flight.drain(..=position);
        self.journal_call(Call::Persisted(number));
        self.library.persisted(number);
        self.update();
    }

    /// Reports that the state machine has applied all entries up to `index`; a restored snapshot counts once it was
    /// persisted.
    pub fn applied(&mut self, index: u64) {
        let index = self.applied_for_library(index);
        if index <= self.applied_index() {
            return;
        }
        if let Some(snapshot) = self.restored.take_if(|snapshot| snapshot.index <= index) {
            self.conf_state = snapshot.conf_state.unwrap_or_default();
        }
        self.library.applied(index, &self.conf_state);
        if let Some(change) = self.take_deferred() {
            // A refused change is dropped, like any refused forwarded proposal.
            let _ = self.step_other(change);
        }
        self.update();
    }

    /// Drops entries up to `to_index` from memory, but none above the applied index.
    ///
    /// Peers that still need them get a snapshot, so keep a few thousand entries below the applied index (etcd keeps 5000).
    pub fn compact_log(&mut self, to_index: u64) {
        let to_index = to_index.min(self.applied_index());
        self.library.log_mut().compact(to_index);
    }

    /// Compacts entry 1, so that new members start from a snapshot. Members with an older feature level would get different
    /// results by replaying the first entries. Only a member with an empty log needs entry 1.
    pub fn compact_first_entry(&mut self) {
        self.compact_log(1);
    }
}

/// State of the node.
impl Node {
    /// The first index the log in memory holds.
    pub fn first_index(&self) -> u64 {
        self.library.log().first()
    }

    /// The members after the last applied change, ids ascending.
    pub fn conf_state(&self) -> &raftpb::ConfState {
        &self.conf_state
    }

    /// Index, term and configuration for a snapshot of the state as of the last [`applied`](Node::applied).
    ///
    /// A `MsgSnap` in an output has these values as of its creation. The database that is sent later may be newer; then
    /// the sender must replace them. Only tests call this: the server takes them from the database.
    pub fn snapshot_metadata(&self) -> &raftpb::SnapshotMetadata {
        self.library.log().applied()
    }

    /// The entry at `index`, if it is in the in-memory log. Entries get there when their output is taken, so it may not be durable yet.
    pub fn entry(&self, index: u64) -> Option<&raftpb::Entry> {
        self.library.log().entry(index)
    }

    /// Index and data of the normal entries following `after`, up to `last`. `None` unless this member knows that they are
    /// committed, and has all of them in memory.
    pub fn committed_data(&self, after: u64, last: u64) -> Option<Vec<(u64, Bytes)>> {
        if last > self.commit_index() {
            return None;
        }
        let entries = self.library.entries(after, last, u64::MAX)?;
        let normal = entries.into_iter().filter(|entry| entry.r#type() == EntryType::EntryNormal);
        Some(normal.map(|entry| (entry.index, entry.data)).collect())
    }
}

/// Internals.
impl Node {
    /// Checks the library's own reasons to drop a proposal before it is stepped, since the library does not return
    /// dropped proposals.
    pub(crate) fn may_propose(&self, bytes: u64) -> Result<(), Refusal> {
        match self.role() {
            Role::PreCandidate | Role::Candidate => Err(Refusal::NoLeader),
            Role::Follower if self.leader() == 0 => Err(Refusal::NoLeader),
            Role::Follower => Ok(()),
            Role::Leader if self.library.members().get(self.id()).is_none() => {
                Err(Refusal::NoLeader)
            }
            Role::Leader if self.is_transferring() => Err(Refusal::LeaderTransfer),
            Role::Leader => {
                let uncommitted = self.uncommitted_bytes();
                let fits = bytes == 0
                    || uncommitted == 0
                    || uncommitted.saturating_add(bytes) <= self.max_uncommitted_bytes;
                if fits { Ok(()) } else { Err(Refusal::TooManyUncommitted) }
            }
        }
    }

    /// Validates a message's indexes against the end of the log. The library panics on an index past the end.
    fn check_position(&mut self, message: &mut Message) -> Result<(), Error> {
        let last_index = self.last_index();
        match message.msg_type {
            // A heartbeat's commit index never exceeds the entries that the receiver has acknowledged.
            MessageType::MsgHeartbeat
                if message.commit > last_index && message.term >= self.term() =>
            {
                if message.commit > self.lost_index {
                    self.lost_index = message.commit;
                    tracing::error!(
                        member_id = format_args!("{:x}", self.id()),
                        last_index,
                        commit = message.commit,
                        "the raft log ends before entries that this member has confirmed; was it corrupted, truncated \
                         or lost? Check --data-dir; if it is right, remove the member and add it again"
                    );
                }
                message.commit = 0;
                Ok(())
            }
            // Only a leader checks this. A former leader may have lost entries in a crash, and still get their
            // acknowledgements.
            MessageType::MsgAppendResponse
                if self.is_leader()
                    && message.term == self.term()
                    && !message.reject
                    && message.index > last_index =>
            {
                Err(Error::Malformed("confirms entries that do not exist"))
            }
            _ => Ok(()),
        }
    }

    pub fn has_lost_entries(&self) -> bool {
        self.lost_index > self.last_index()
    }

    /// Whether no write is in flight, or writes do not delay the caller.
    pub(crate) fn is_turn_imminent(&self) -> bool {
        self.in_flight.is_empty() || self.turns_are_prompt
    }

    /// Whether an output may be taken while others are being written. They must share a term: otherwise entries that one leader
    /// replaced and the next restored would count as durable while the disk is about to replace them. A snapshot is written by
    /// itself.
    fn may_overlap(&self) -> bool {
        self.in_flight.back().is_some_and(|last| last.ballot == self.ballot())
            && !self.is_restoring()
    }

    /// Whether this leader is transferring the leadership. An arbiter that leads always is.
    pub(crate) fn is_transferring(&self) -> bool {
        self.transferee().is_some() || self.is_arbiter() && self.is_leader()
    }

    fn step_other(&mut self, message: Message) -> raft::Result<()> {
        let from = message.from;
        match message.msg_type {
            MessageType::MsgAppend => return self.step_append(message),
            MessageType::MsgHeartbeat => return self.step_heartbeat(message),
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                return self.step_vote_request(message);
            }
            _ if !self.is_leader() => {}
            MessageType::MsgAppendResponse => {
                self.notices.responded(&message);
                self.note_commit_of(&message);
                // Such a rejection is stale, unless the follower's disk has lost the entries.
                if self.library.rejects_matched(&message) {
                    if !self.report_of(from).is_damaged {
                        return Ok(());
                    }
                    // The follower's database may not match its log either, so it gets a snapshot.
                    if !self.is_arbiter() {
                        self.compact_first_entry();
                        self.library.reset_progress(from);
                        return Ok(());
                    }
                }
                return self.step_append_response(message);
            }
            MessageType::MsgHeartbeatResponse if message.term == self.term() => {
                let FollowerState { source, priority, report } = FollowerState::read(&message);
                self.priorities.followers.insert(from, priority);
                let before = self.reports.followers.insert(from, report).unwrap_or_default();
                self.note_commit_of(&message);
                self.note_source(from, source, report.commit);
                if self.relay.serves(from) {
                    self.note_position(from, before.commit, report.commit, before.commit > 0);
                }
            }
            MessageType::MsgPropose => {
                self.library.step(message)?;
                self.notices.forwarded(from, self.last_index());
                return Ok(());
            }
            _ => {}
        }
        self.library.step(message).map(drop)
    }

    /// Steps a heartbeat, and adds this member's state to the response.
    fn step_heartbeat(&mut self, message: Message) -> raft::Result<()> {
        self.note_leaders_commit(&message);
        if extensions::reads_installing(&message) {
            self.reports.informed_term = self.reports.informed_term.max(message.term);
        }
        self.reports.note_leaders_commit(extensions::leaders_commit(&message));
        let (source, priority) = (self.source_position(), self.priorities.reported());
        let state = FollowerState { source, priority, report: self.report_of(self.id()) };
        if let [response] = self.library.step(message)?
            && response.msg_type == MessageType::MsgHeartbeatResponse
        {
            state.write(response);
        }
        Ok(())
    }

    /// Steps a proposal that [`Node::may_propose`] has allowed.
    pub(crate) fn step_proposal(&mut self, entries: Vec<eraftpb::Entry>) {
        let mut message =
            Message { msg_type: MessageType::MsgPropose, from: self.id(), ..Message::default() };
        message.set_entries(entries.into());
        self.library.step(message).expect("every reason to drop a proposal was checked before");
        self.add_term_to_forwarded();
        self.update();
    }

    /// Whether a received snapshot waits for the next output.
    pub fn has_snapshot(&self) -> bool {
        self.library.has_snapshot()
    }

    /// Whether a snapshot was received that is not applied yet.
    pub fn is_restoring(&self) -> bool {
        self.library.has_snapshot() || self.restored.is_some()
    }

    /// Whether the member may start an election: its whole log is durable, and no snapshot is being installed (the
    /// library would search for unapplied changes in entries that the snapshot has replaced).
    pub(crate) fn may_campaign(&self) -> bool {
        let is_durable = self.persisted_index() == self.last_index();
        is_durable && !self.is_restoring() && !self.has_lost_entries() && !self.never_campaigns
    }

    /// To be called after every step that may have changed the role, the term, the leader or the commit index.
    pub(crate) fn update(&mut self) {
        let now = ElectionState { term: self.term(), role: self.role(), leader: self.leader() };
        if now != self.last_state {
            if (now.term, now.role) != (self.last_state.term, self.last_state.role) {
                self.election_timeout = self.random.in_range(self.election_timeouts.clone());
            }
            self.log_change(now);
            self.last_state = now;
            self.notices = CommitNotices::default();
            self.relay.leader_changed();
            self.flow.leader_changed();
            self.catch_ups.leader_changed();
            self.reports.followers.clear();
            // The senders treat dropped proposals like lost messages.
            self.drop_forwarded();
        }
        self.library.set_election_timeout(self.election_timeout);
        self.start_waiting_reads();
        self.limit_appends();
        self.hand_over();
        self.check_invariants();
        self.write_journal();
    }

    /// Logs a change of role, term or leader in the wording of etcd's Raft library, which runbooks and alerts search for.
    fn log_change(&self, now: ElectionState) {
        let (id, term, before) = (self.id(), now.term, self.last_state);
        if matches!(now.role, Role::PreCandidate | Role::Candidate) && before.role == Role::Follower
        {
            tracing::info!("{id:x} is starting a new election at term {}", before.term);
        }
        if now.role != before.role || term != before.term {
            let role = match now.role {
                Role::Follower => "follower",
                Role::PreCandidate => "pre-candidate",
                Role::Candidate => "candidate",
                Role::Leader => "leader",
            };
            tracing::info!("{id:x} became {role} at term {term}");
        }
        match (before.leader, now.leader) {
            (old, new) if old == new => {}
            (0, new) => tracing::info!("raft.node: {id:x} elected leader {new:x} at term {term}"),
            (old, 0) => tracing::info!("raft.node: {id:x} lost leader {old:x} at term {term}"),
            (old, new) => {
                tracing::info!(
                    "raft.node: {id:x} changed leader from {old:x} to {new:x} at term {term}"
                );
            }
        }
    }

    /// Records what `output` will make durable.
    fn track(&mut self, output: &Output) {
        if let Some(metadata) =
            output.persist.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.clone())
        {
            self.note_log_start(metadata.index + 1);
            self.committed_output = CommittedOutput::at(metadata.index);
            self.restored = Some(metadata);
        }
        self.in_flight.push_back(InFlight { number: output.number, ballot: self.ballot() });
    }

    pub(crate) fn ballot(&self) -> Ballot {
        Ballot { term: self.term(), vote: self.vote() }
    }

    /// Splits messages into those that may be sent at once, and those that wait for the disk.
    fn split(&mut self, all: Vec<Message>) -> (Vec<Message>, Vec<Message>) {
        let (mut at_once, later) = if self.is_leader() && self.durable_ballot == self.ballot() {
            (all, Vec::new())
        } else {
            all.into_iter().partition(needs_no_sync)
        };
        at_once.iter().filter(|_| checks_invariants()).for_each(|it| self.check_unsynced(it));
        self.adapt_heartbeats(&mut at_once);
        (at_once, later)
    }
}

/// Whether a message may be sent before the member's state is synced, since it stays true if the member crashes.
///
/// A leader whose term is durable may send every message: its own entries count for a commit only once they are durable
/// (Ongaro's thesis, 10.2.1), so it is not checked here. Other members need no sync for:
/// - heartbeat responses: they state that the sender knew no later term when it responded, which a crash cannot undo;
/// - pre-votes and their responses, which change no state;
/// - refused appends, and messages that are forwarded to the leader.
///
/// A vote, a request for votes (it includes the candidate's own vote), an accepted append or snapshot must be durable
/// first.
fn needs_no_sync(message: &Message) -> bool {
    match message.msg_type {
        MessageType::MsgHeartbeatResponse
        | MessageType::MsgRequestPreVote
        | MessageType::MsgRequestPreVoteResponse
        | MessageType::MsgPropose
        | MessageType::MsgReadIndex
        | MessageType::MsgTransferLeader => true,
        MessageType::MsgAppendResponse => message.reject,
        MessageType::MsgAppend
        | MessageType::MsgSnapshot
        | MessageType::MsgHeartbeat
        | MessageType::MsgTimeoutNow
        | MessageType::MsgReadIndexResp
        | MessageType::MsgRequestVote
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum => false,
    }
}
