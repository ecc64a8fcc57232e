//! Catch-ups: a leader keeps the log for a lagging member as long as that member makes progress.
//!
//! Otherwise a member whose snapshot takes long would need another one for the entries since then.
//!
//! | a catch-up | when |
//! |---|---|
//! | begins | the member is sent a snapshot, or acknowledges entries that may soon expire |
//! | makes progress | it is sent a snapshot, installs it, or acknowledges entries |
//! | ends | the member needs only recent entries, or has stalled for as long as it had progressed |
//!
//! Kept entries take no memory, since they are [evicted](crate::eviction). The caller keeps the WAL
//! from [`Node::needed_indexes`] on, as far as its disk allows.

use std::collections::BTreeMap;

use raft::ProgressState;
use raft::eraftpb::Message;

use crate::extensions;
use crate::node::Node;

/// The shortest stall that ends a catch-up after a snapshot, in election timeouts. etcd and older
/// releases do not report that they install it.
const INSTALL_TIMEOUTS: u64 = 30;
/// The longest stall of any catch-up, in election timeouts.
const STALL_TIMEOUTS_MAX: u64 = 600;

/// A member's catch-up so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CatchUp {
    /// The ticks since it began.
    pub ticks: u64,
    /// The entries that the member has acknowledged since then, without those of snapshots.
    pub received_entries: u64,
    /// The leader's commit index when it began.
    pub first_commit: u64,
    /// Whether a snapshot was delivered.
    pub has_snapshot: bool,
    stalled_ticks: u64,
}

#[derive(Debug)]
pub(crate) struct CatchUps {
    members: BTreeMap<u64, CatchUp>,
    /// See [`Node::keep_entries`].
    kept_entries: u64,
}

impl Default for CatchUps {
    fn default() -> Self {
        CatchUps { members: BTreeMap::new(), kept_entries: u64::MAX }
    }
}

impl CatchUps {
    pub(crate) fn leader_changed(&mut self) {
        self.members.clear();
    }
}

impl Node {
    /// Compacts the evicted entries, except for the last `count` applied ones and those that a
    /// catch-up needs. Ticks repeat this with the same count.
    pub fn keep_entries(&mut self, count: u64) {
        self.catch_ups.kept_entries = count;
        let expired = self.applied_index().saturating_sub(count).min(self.first_index() - 1);
        if expired > self.library.log().compacted_index() {
            self.compact_log(expired.min(self.needed_index().unwrap_or(u64::MAX)));
        }
    }

    /// The members that are catching up, each with the index after which it needs the entries.
    pub fn needed_indexes(&self) -> impl Iterator<Item = (u64, u64)> {
        let ids = self.library.members().iter().map(|(id, _)| *id);
        let ids =
            ids.filter(|id| self.catch_ups.members.contains_key(id) || self.gets_snapshot(*id));
        let positions = ids.filter_map(|id| Some((id, self.position_of(id)?)));
        positions.filter(|(_, index)| *index >= self.library.log().compacted_index())
    }

    /// The lowest of the [needed indexes](Self::needed_indexes).
    pub fn needed_index(&self) -> Option<u64> {
        self.needed_indexes().map(|(_, index)| index).min()
    }

    pub fn catch_up_of(&self, member: u64) -> Option<CatchUp> {
        self.catch_ups.members.get(&member).copied()
    }

    /// Steps a response to an append of this leader.
    pub(crate) fn step_append_response(&mut self, response: Message) -> raft::Result<()> {
        let from = response.from;
        let progress =
            |node: &Node| node.library.members().get(from).map(|it| (it.matched, it.state));
        let before = progress(self);
        if before.is_some() && !response.reject && response.term == self.term() {
            self.reports.followers.entry(from).or_default().is_installing =
                extensions::is_installing(&response);
        }
        self.library.step(response)?;
        if let Some(((before, state), (matched, _))) = before.zip(progress(self)) {
            self.note_position(from, before, matched, state == ProgressState::Replicate);
        }
        Ok(())
    }

    /// Records that a member's log reaches `index`. `has_received`: the member has just received
    /// the entries after `before`, and was not being probed.
    pub(crate) fn note_position(
        &mut self,
        member: u64,
        before: u64,
        index: u64,
        has_received: bool,
    ) {
        if index <= before || !self.is_leader() {
            return;
        }
        let expiring = self.applied_index().saturating_sub(self.catch_ups.kept_entries / 2);
        if index >= expiring.max(self.first_index() - 1) && !self.report_of(member).is_installing {
            self.catch_ups.members.remove(&member);
        } else {
            self.note_progress(member).received_entries +=
                if has_received { index - before } else { 0 };
        }
    }

    /// Must be called before the library learns of the delivery.
    pub(crate) fn note_delivered_snapshot(&mut self, member: u64) {
        if self.gets_snapshot(member) {
            self.note_progress(member).has_snapshot = true;
        }
    }

    pub(crate) fn tick_catch_ups(&mut self) {
        let ids = self.library.members().iter().filter(|_| self.is_leader()).map(|(id, _)| *id);
        for id in ids.collect::<Vec<_>>() {
            let is_active = self.library.members().get(id).is_some_and(|it| it.recent_active);
            if self.gets_snapshot(id) || is_active && self.report_of(id).is_installing {
                self.note_progress(id);
            }
        }
        let timeout = self.election_ticks as u64;
        self.catch_ups.members.retain(|id, catch_up| {
            let shortest = if catch_up.has_snapshot { INSTALL_TIMEOUTS * timeout } else { timeout };
            let progressed = catch_up.ticks - catch_up.stalled_ticks;
            (catch_up.ticks, catch_up.stalled_ticks) =
                (catch_up.ticks + 1, catch_up.stalled_ticks + 1);
            catch_up.stalled_ticks <= progressed.clamp(shortest, STALL_TIMEOUTS_MAX * timeout)
                && self.library.members().get(*id).is_some()
        });
        self.keep_entries(self.catch_ups.kept_entries);
    }

    fn note_progress(&mut self, member: u64) -> &mut CatchUp {
        let new = CatchUp { first_commit: self.commit_index(), ..CatchUp::default() };
        let catch_up = self.catch_ups.members.entry(member).or_insert(new);
        catch_up.stalled_ticks = 0;
        catch_up
    }

    fn gets_snapshot(&self, member: u64) -> bool {
        let state = self.library.members().get(member).map(|progress| progress.state);
        self.is_leader() && state == Some(ProgressState::Snapshot) && !self.relay.serves(member)
    }

    /// The index after which a member needs entries from this leader.
    fn position_of(&self, member: u64) -> Option<u64> {
        let progress = self.library.members().get(member)?;
        Some(match progress.state {
            // An observer's source has only recent entries, so the observer may return.
            _ if self.relay.serves(member) => self.report_of(member).commit,
            ProgressState::Snapshot => progress.pending_snapshot,
            ProgressState::Probe => progress.next_idx - 1,
            ProgressState::Replicate => progress.matched,
        })
    }
}
