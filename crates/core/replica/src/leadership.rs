//! The published leader and term, which calls read without Raft's lock.
//!
//! The thread that changes Raft's state also publishes it. Raft's output cannot carry it, because
//! the first output of a new term waits for all earlier writes: a leader whose disk hangs would
//! never learn that it was replaced.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use retcd_consensus::Node;

use crate::environment::Environment;
use crate::replica::Replica;

#[derive(Default)]
pub(crate) struct Leadership {
    term: AtomicU64,
    /// 0 if no leader is known.
    leader: AtomicU64,
    /// Held while a change is published. Locked before Raft and the lessor.
    pub(crate) changes: Mutex<LeaderChanges>,
}

/// The times of the last leader changes, on the member's clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct LeaderChanges {
    pub elected_at: Option<Duration>,
    /// Zero if no leader was lost since the start.
    pub lost_at: Duration,
}

impl<R: Copy + Ord> Replica<R> {
    /// The current term, which may not be durable yet.
    pub fn term(&self) -> u64 {
        self.leadership.term.load(Ordering::Acquire)
    }

    pub fn leader(&self) -> Option<u64> {
        Some(self.leadership.leader.load(Ordering::Acquire)).filter(|id| *id != 0)
    }

    pub fn leader_changes(&self) -> LeaderChanges {
        *self.leadership.changes.lock()
    }

    /// Whether the published term and leader are those of `raft`.
    pub(crate) fn is_published(&self, raft: &Node) -> bool {
        (self.term(), self.leader().unwrap_or_default()) == (raft.term(), raft.leader())
    }

    /// Publishes Raft's term and leader, and promotes or demotes the lessor.
    pub(crate) fn publish_leadership(&self, environment: &mut impl Environment<ReplyTo = R>) {
        let mut has_new_leader = false;
        let mut changes = self.leadership.changes.lock();
        // Repeated, since Raft may return to the previous state before this one is published. The
        // thread that makes such a change sees nothing to publish.
        while let Some((term, leader, is_leader)) = self.unpublished() {
            let now = environment.now();
            // The lessor comes first: whoever sees the new term must see its expiry times.
            if is_leader {
                self.promote_lessor(now);
            } else {
                self.require_read_index();
                self.reader.lessor().demote();
            }
            let is_new = self.leadership.leader.swap(leader, Ordering::AcqRel) != leader;
            self.leadership.term.store(term, Ordering::Release);
            self.reader.set_raft_term(term);
            has_new_leader = leader != 0;
            if is_new {
                match leader {
                    0 => changes.lost_at = now,
                    _ => changes.elected_at = Some(now),
                }
                environment.leader_changed(leader, is_leader);
            }
        }
        drop(changes);
        if has_new_leader {
            self.retry_reads(true, environment);
        }
    }

    /// Raft's term, its leader and whether this member leads, unless they are published.
    fn unpublished(&self) -> Option<(u64, u64, bool)> {
        let raft = self.raft();
        let is_leader = raft.is_leader() && self.may_lead();
        (!self.is_published(&raft)).then(|| (raft.term(), raft.leader(), is_leader))
    }

    /// A new leader gives every lease its full TTL again, and an election timeout for renewals to
    /// reach it. An etcd leader that has lost its quorum goes on renewing leases for up to two
    /// election timeouts.
    fn promote_lessor(&self, now: Duration) {
        let timeouts = if self.raft().has_followed_etcd() { 2 } else { 1 };
        self.reader.lessor().promote(now, timeouts * self.election_timeout);
    }
}
