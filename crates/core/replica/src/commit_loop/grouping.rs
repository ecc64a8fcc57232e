//! [`Grouping`]: when a member holds proposals back, so that they share their messages and syncs.

use std::time::Duration;

use retcd_consensus::Node;

use crate::pacing::RateLimit;

/// A group of this many proposals is proposed without waiting for the previous group.
const GROUP_COUNT: usize = 16;
/// With slow syncs, the number of groups that may be proposed at once.
const GROUP_BURST: u32 = 2;

pub(super) struct Grouping {
    window: Duration,
    /// When this leader proposed its last group, and how long that group took to commit.
    began: Duration,
    took: Duration,
    is_open: bool,
    concurrency: Concurrency,
    /// The rates of groups with slow syncs.
    leader_limit: RateLimit,
    follower_limit: RateLimit,
}

/// Proposals wait until a time, or until more than `batch_slots` further proposals have arrived.
pub(super) struct Wait {
    pub(super) until: Duration,
    pub(super) batch_slots: usize,
}

impl Grouping {
    pub(super) fn new(window: Duration, sync_interval: Duration) -> Self {
        Grouping {
            window,
            began: Duration::ZERO,
            took: Duration::MAX,
            is_open: false,
            concurrency: Concurrency::default(),
            // Each hop allows a higher rate than the hop before it, so that a group waits only once.
            follower_limit: RateLimit::new(sync_interval * 3 / 2, GROUP_BURST),
            leader_limit: RateLimit::new(sync_interval * 5 / 4, GROUP_BURST),
        }
    }

    /// With slow syncs, proposals wait only for a rate limit near that of syncs. The wait is also returned if
    /// `count` is 0, so that the next proposals need not wake the commit loop.
    pub(super) fn with_slow_syncs(
        &mut self,
        is_leader: bool,
        count: usize,
        now: Duration,
    ) -> Option<Wait> {
        let limit = if is_leader { &mut self.leader_limit } else { &mut self.follower_limit };
        let until = limit.blocked_until(now);
        if until.is_none() && count > 0 {
            limit.record(now);
        }
        until.map(|until| Wait { until, batch_slots: usize::MAX })
    }

    /// With fast syncs, a leader's proposals wait within the window for more proposals, or for the previous group to commit.
    pub(super) fn with_fast_syncs(
        &mut self,
        raft: &Node,
        is_sole_voter: bool,
        count: usize,
        now: Duration,
    ) -> Option<Wait> {
        if count == 0 {
            return None;
        }
        let is_replicating = raft.is_replicating();
        if !is_replicating && std::mem::take(&mut self.is_open) {
            self.took = now.saturating_sub(self.began);
        }
        let until = self.began + self.window;
        let expected = if is_replicating && self.took < self.window {
            GROUP_COUNT
        } else {
            self.concurrency.max().min(GROUP_COUNT)
        };
        // For a sole voter, grouping saves only a write.
        let is_worth_it = !is_sole_voter || expected > 2;
        if now < until && count < expected && is_worth_it {
            return Some(Wait { until, batch_slots: expected - count - 1 });
        }
        self.began = now;
        self.is_open = true;
        self.concurrency.add(count + raft.uncommitted_count());
        None
    }
}

/// Recent counts of concurrent proposals, which predict the size of the next group. For a single client the count is 1.
#[derive(Default)]
struct Concurrency {
    last: [usize; 8],
    next: usize,
}

impl Concurrency {
    fn add(&mut self, count: usize) {
        self.last[self.next] = count;
        self.next = (self.next + 1) % self.last.len();
    }

    fn max(&self) -> usize {
        self.last.into_iter().max().unwrap_or_default()
    }
}
