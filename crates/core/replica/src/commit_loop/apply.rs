//! Apply: step 4 of the commit loop. Committed entries go to the state machine in slices, and their results to the callers.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use retcd_api::error::RpcError;
use retcd_api::raftpb::{ConfChange, Entry, EntryType};
use retcd_consensus::Node;
use retcd_failpoints::hit;
use retcd_state_machine::backend::Failure;
use retcd_state_machine::{Applied, LongEntry, StateMachine};

use super::{CommitLoop, Proposed, Waiters};
use crate::environment::{CommitEnvironment, Install};
use crate::requests::{LATENCY_MAX, Proposal, fitting_count};

/// Applied bytes that are not in the database yet, at which a flush is requested early.
const FLUSH_BYTES: usize = 16 << 20;
/// The interval at which expired waiters are dropped, and their grace period. The sweep only frees memory.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The unwritten bytes at which the apply waits for a flush.
///
/// Flow control limits only the size of entries, and a small entry can delete thousands of keys.
pub(super) struct ApplyLimit {
    bytes: usize,
    /// The lower limit before a long entry, which needs much memory itself.
    long_entry_bytes: usize,
    is_next_long: bool,
}

impl ApplyLimit {
    pub(super) const NONE: ApplyLimit =
        ApplyLimit { bytes: usize::MAX, long_entry_bytes: usize::MAX, is_next_long: false };
}

/// The apply of one slice of entries. It has the state machine until it is [ended](CommitLoop::end_apply).
pub struct Apply<R> {
    machine: StateMachine,
    entries: VecDeque<Entry>,
    waiters: Waiters<R>,
    began: Duration,
    /// The store's revision, compacted revision and metadata version before the slice.
    before: (i64, i64, u64),
    results: Vec<Applied>,
    has_memory_for_long_entry: bool,
    /// Runs instead of the entries.
    install: Option<Install>,
}

impl<R> Apply<R> {
    /// Applies the slice. Nothing is applied if the first entry is long and `long_entry` leaves it to another thread.
    ///
    /// # Errors
    /// As [`CommitLoop::turn`].
    pub fn run(&mut self, long_entry: LongEntry) -> Result<(), Failure> {
        if let Some(install) = self.install.take() {
            assert_eq!(long_entry, LongEntry::Apply, "an installation takes long");
            return install(&mut self.machine);
        }
        let long_entry = if self.has_memory_for_long_entry { long_entry } else { LongEntry::Leave };
        let Apply { machine, entries, waiters, began, results, .. } = self;
        let is_awaited = |id| waiters.contains_key(&id);
        let entries = entries.make_contiguous();
        machine.apply_slice(entries, long_entry, is_awaited, *began, results).map(drop)
    }
}

impl<R: Copy + Ord> CommitLoop<R> {
    /// Whether an apply has begun and not ended.
    pub fn is_applying(&self) -> bool {
        self.machine.is_none()
    }

    /// Whether an apply can begin.
    pub fn has_to_apply(&self) -> bool {
        let ApplyLimit { bytes, long_entry_bytes, is_next_long } = self.apply_limit;
        let limit = if is_next_long { long_entry_bytes } else { bytes };
        let has_entries =
            !self.committed.is_empty() && self.replica.reader.unwritten_bytes() < limit;
        !self.is_applying() && (has_entries || self.has_to_install())
    }

    /// Whether the next apply installs a received database, which needs [`LongEntry::Apply`].
    pub fn has_to_install(&self) -> bool {
        self.received.is_some()
    }

    /// Updates the [`ApplyLimit`]. There is none while a flush may depend on further applies.
    pub(super) fn limit_apply(&mut self, raft: &Node, environment: &impl CommitEnvironment) {
        let limit = &mut self.apply_limit;
        match raft.memory().filter(|_| !raft.is_restoring() && !environment.is_disk_full()) {
            Some(memory) => {
                let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
                limit.bytes = size(2 * memory.capacity_bytes);
                limit.long_entry_bytes = size(memory.capacity_bytes / 2);
            }
            None => *limit = ApplyLimit::NONE,
        }
    }

    /// The next slice of committed entries, if any: to be [run](Apply::run), and then [ended](Self::end_apply).
    pub fn begin_apply(
        &mut self,
        environment: &mut impl CommitEnvironment<ReplyTo = R>,
    ) -> Option<Apply<R>> {
        let has_to_apply = self.has_to_apply();
        let machine = self.machine.take_if(|_| has_to_apply)?;
        let began = environment.now();
        self.replica.apply_begins(began);
        self.applying_count = self.waiters.len();
        let reader = &self.replica.reader;
        Some(Apply {
            install: self.begin_install(environment),
            machine,
            entries: mem::take(&mut self.committed),
            waiters: mem::take(&mut self.waiters),
            began,
            before: (reader.revision(), reader.compacted_revision(), reader.metadata_version()),
            results: mem::take(&mut self.results),
            has_memory_for_long_entry: reader.unwritten_bytes() < self.apply_limit.long_entry_bytes,
        })
    }

    /// Completes an apply that has run, and posts its answers.
    ///
    /// # Errors
    /// As [`turn`](Self::turn).
    pub fn end_apply(
        &mut self,
        apply: Apply<R>,
        environment: &mut impl CommitEnvironment<ReplyTo = R>,
    ) -> Result<(), Failure> {
        let Apply { mut machine, mut entries, waiters, began, before, mut results, .. } = apply;
        self.apply_limit.is_next_long = results.is_empty() && !self.has_to_install();
        let newer = mem::replace(&mut self.waiters, waiters);
        self.waiters.extend(newer);
        self.applying_count = 0;
        let took = environment.now().saturating_sub(began);
        let applied = &entries.make_contiguous()[..results.len()];
        let term = applied.last().map_or(self.term, |entry| entry.term);
        if !applied.is_empty() {
            environment.applied(applied, &results, took);
        }
        entries.drain(..results.len());
        entries.append(&mut self.committed);
        self.committed = entries;
        if self.has_to_install() {
            self.machine = Some(machine);
            self.end_install(environment);
            return Ok(());
        }
        self.answer_applied(&mut machine, &mut results, began, environment)?;
        self.applied_index = machine.applied_index();
        (self.machine, self.results) = (Some(machine), results);

        let replica = self.replica.clone();
        let reader = &replica.reader;
        replica.apply_ended(self.committed.is_empty());
        let unwritten_bytes = reader.unwritten_bytes();
        environment.slice_applied(took, unwritten_bytes);
        if mem::replace(&mut self.term, term) < term {
            if replica.leading_term() == Some(term) {
                reader.lessor().extend_inherited();
            }
            self.repeat_lost_proposals(environment);
            environment.term_began();
        }
        replica.check_linearizable(self.term);
        replica.answer_applied_reads(environment);
        let (revision, compacted, metadata) = before;
        self.is_notice_urgent |= reader.metadata_version() != metadata;
        environment.post(reader.revision() != revision);
        let is_large = reader.pending_bytes() >= FLUSH_BYTES || unwritten_bytes >= self.batch_bytes;
        // Compacted records can be dropped only after a flush.
        if is_large || reader.compacted_revision() != compacted {
            environment.flush_soon();
        }
        self.drop_expired_waiters(began);
        Ok(())
    }

    pub(super) fn add_committed(&mut self, entries: Vec<Entry>) {
        for entry in &entries {
            hit(match entry.r#type() {
                EntryType::EntryNormal => "beforeApplyOneEntryNormal",
                EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                    "beforeApplyOneConfChange"
                }
            });
        }
        if self.committed.is_empty() {
            self.committed = entries.into();
        } else {
            self.committed.extend(entries);
        }
    }

    /// Answers the waiters of the applied entries, and empties `results`.
    fn answer_applied(
        &mut self,
        machine: &mut StateMachine,
        results: &mut Vec<Applied>,
        began: Duration,
        environment: &mut impl CommitEnvironment<ReplyTo = R>,
    ) -> Result<(), Failure> {
        let waiting = self.waiters.len();
        let mut first_deadline = None;
        for entry in results.drain(..) {
            // A membership change ends its slice, so Raft learns of it before a later entry is applied.
            if let Some(change) = &entry.conf_change {
                self.apply_conf_change(machine, change, entry.index, environment)?;
            }
            if entry.is_publication {
                self.replica.load_members();
                environment.member_published();
            }
            if entry.exceeds_quota {
                environment.quota_exceeded();
            }
            if entry.request_id != 0
                && let Some(proposed) = self.waiters.remove(&entry.request_id)
            {
                debug_assert!(entry.index <= machine.applied_index(), "answered before the apply");
                first_deadline.get_or_insert(proposed.waiter.deadline);
                let outcome = entry.outcome.map_err(|rejection| RpcError::from(&rejection));
                environment.answer(proposed.waiter.reply_to, outcome);
            }
        }
        if let Some(deadline) = first_deadline {
            let latency = (began + self.settings.request_timeout).saturating_sub(deadline);
            let latency_max = LATENCY_MAX.max(self.replica.election_timeout / 2);
            self.waiting_max = fitting_count(self.waiting_max, waiting, latency, latency_max);
        }
        Ok(())
    }

    /// Drops the waiters of timed-out calls. A proposal lost on the way to the leader is never applied, so its waiter would leak.
    fn drop_expired_waiters(&mut self, now: Duration) {
        if now >= self.sweep_due {
            self.sweep_due = now + SWEEP_INTERVAL;
            self.waiters.retain(|_, proposed| proposed.waiter.deadline + SWEEP_INTERVAL > now);
        }
    }

    /// Handles proposals of earlier terms once a new leader's first entry is applied. Those that can no longer commit are
    /// proposed again. The others fail now instead of timing out.
    fn repeat_lost_proposals(&mut self, environment: &mut impl CommitEnvironment<ReplyTo = R>) {
        let term = self.term;
        let mut lost: Vec<_> =
            self.waiters.extract_if(|_, proposed| proposed.term < term).collect();
        lost.sort_unstable_by_key(|(id, _)| *id);
        for (id, Proposed { waiter, data, .. }) in lost {
            if let Some(data) = data {
                self.held_bytes += data.len();
                let waiter = Some(waiter);
                self.held.push(Proposal { id, data, waiter, leaders_term: None });
            } else {
                environment.answer(waiter.reply_to, Err(RpcError::TimeoutDueToLeaderFail));
            }
        }
    }

    fn apply_conf_change(
        &self,
        machine: &mut StateMachine,
        change: &ConfChange,
        index: u64,
        environment: &mut impl CommitEnvironment<ReplyTo = R>,
    ) -> Result<(), Failure> {
        // Raft sends entries to a new member at once.
        self.replica.require_read_index();
        let mut raft = self.replica.raft();
        let conf_state = raft.apply_conf_change(change);
        // Report it now, not in the next turn: Raft refuses another membership change until this one counts as applied.
        raft.applied(index);
        raft.compact_first_entry();
        drop(raft);
        let conf_state =
            conf_state.map_err(|error| Failure::because("apply a membership change", error))?;
        machine.set_conf_state(&conf_state);
        self.replica.members_changed(&conf_state);
        environment.members_changed(&conf_state);
        Ok(())
    }
}
