//! Automatic compaction: the leader compacts revisions beyond the configured retention.

use std::collections::VecDeque;
use std::time::Duration;

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_config::{AutoCompaction, Config};
use retcd_routes::Rpc;
use retcd_state_machine::Reader;

use crate::node::{Node, Request};

/// The history that is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Retention {
    /// Revisions younger than this.
    Periodic(Duration),
    /// This many of the newest revisions.
    Revisions(i64),
}

const HOUR: Duration = Duration::from_secs(3600);
const REVISION_INTERVAL: Duration = Duration::from_secs(300);
/// The shortest time between two steps, for retentions of nanoseconds.
const STEP_MIN: Duration = Duration::from_millis(1);
/// How often the periodic mode samples the revision in one interval.
const SAMPLES: u32 = 10;

pub(crate) async fn run(node: &Node, reader: &Reader, config: &Config) {
    let mut compactor = Compactor::new(match config.auto_compaction {
        AutoCompaction::Off => return,
        AutoCompaction::Periodic(period) => Retention::Periodic(period),
        AutoCompaction::Revision(keep) => Retention::Revisions(keep),
    });
    let mut interval = tokio::time::interval(compactor.step());
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        let Some(revision) = compactor.advance(reader.revision(), node.status.is_leader()) else {
            continue;
        };
        let request = pb::CompactionRequest { revision, physical: false };
        let outcome = match node.proposer.propose(Request::Compaction, &request, None) {
            Ok(pending) => pending.await.map(drop),
            Err(error) => Err(error),
        };
        compactor.finished(revision, matches!(outcome, Ok(()) | Err(RpcError::Compacted)));
        match outcome {
            Ok(()) => {
                tracing::info!(revision, "completed auto compaction");
                if let Some(log) = node.local.access_log() {
                    log.note_own_change("--auto-compaction-retention", Rpc::Compact, &request);
                }
            }
            Err(error) => tracing::warn!(revision, %error, "failed auto compaction"),
        }
    }
}

/// Decides what to compact. [`advance`](Self::advance) gets the revision at every step, and is pure.
#[derive(Debug)]
struct Compactor {
    retention: Retention,
    /// The revisions at the last steps, oldest first.
    samples: VecDeque<i64>,
    /// The revision of the last compaction.
    last: i64,
    /// The last compaction failed: try again at the next step.
    is_retry: bool,
    steps_to_compaction: u32,
}

impl Compactor {
    fn new(retention: Retention) -> Self {
        Compactor {
            retention,
            samples: VecDeque::new(),
            last: 0,
            is_retry: false,
            steps_to_compaction: 0,
        }
    }

    /// The time between two steps.
    fn step(&self) -> Duration {
        match self.retention {
            Retention::Periodic(period) => (period.min(HOUR) / SAMPLES).max(STEP_MIN),
            Retention::Revisions(_) => REVISION_INTERVAL,
        }
    }

    /// The number of steps in one retention period.
    fn window(&self) -> usize {
        match self.retention {
            Retention::Periodic(period) => {
                usize::try_from(period.as_nanos() / self.step().as_nanos()).unwrap_or(usize::MAX)
            }
            Retention::Revisions(_) => 1,
        }
    }

    /// One step: the revision to compact to, if a compaction is due and this member leads.
    fn advance(&mut self, revision: i64, is_leader: bool) -> Option<i64> {
        let target = match self.retention {
            Retention::Revisions(keep) => revision.saturating_sub(keep),
            Retention::Periodic(_) => {
                self.samples.push_back(revision);
                while self.samples.len() > self.window() + 1 {
                    self.samples.pop_front();
                }
                if self.samples.len() <= self.window() {
                    return None;
                }
                if !self.is_retry && self.steps_to_compaction > 0 {
                    self.steps_to_compaction -= 1;
                    return None;
                }
                *self.samples.front()?
            }
        };
        if !is_leader || target <= 0 || target == self.last {
            return None;
        }
        Some(target)
    }

    /// Records the result of the compaction that [`advance`](Self::advance) has returned.
    fn finished(&mut self, revision: i64, is_done: bool) {
        self.is_retry = !is_done;
        if is_done {
            self.last = revision;
            if let Retention::Periodic(_) = self.retention {
                self.steps_to_compaction = SAMPLES - 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_take_time_however_short_the_retention_is() {
        let step = |nanos| Compactor::new(Retention::Periodic(Duration::from_nanos(nanos))).step();
        assert_eq!((step(1), step(10)), (STEP_MIN, STEP_MIN));
    }

    #[test]
    fn the_newest_revisions_are_kept() {
        let mut compactor = Compactor::new(Retention::Revisions(10));
        assert_eq!(compactor.advance(10, true), None);
        assert_eq!(compactor.advance(25, true), Some(15));
        compactor.finished(15, true);
        assert_eq!(compactor.advance(25, true), None, "nothing changed");
        assert_eq!(compactor.advance(30, false), None, "not the leader");
        assert_eq!(compactor.advance(30, true), Some(20));
    }

    #[test]
    fn the_first_compaction_comes_after_one_period_and_goes_to_its_start() {
        let mut compactor = Compactor::new(Retention::Periodic(HOUR));
        assert_eq!(compactor.step(), HOUR / 10);
        for step in 0..10 {
            assert_eq!(compactor.advance(100 + step, true), None);
        }
        assert_eq!(compactor.advance(110, true), Some(100));
        compactor.finished(100, true);
        for step in 11..20 {
            assert_eq!(compactor.advance(100 + step, true), None);
        }
        assert_eq!(compactor.advance(120, true), Some(110));
    }

    #[test]
    fn a_failed_compaction_is_tried_again_at_the_next_step() {
        let mut compactor = Compactor::new(Retention::Periodic(HOUR));
        for step in 0..10 {
            compactor.advance(100 + step, true);
        }
        assert_eq!(compactor.advance(110, true), Some(100));
        compactor.finished(100, false);
        assert_eq!(compactor.advance(111, true), Some(101));
    }

    #[test]
    fn the_shortest_period_has_steps_of_some_length() {
        let mut compactor = Compactor::new(Retention::Periodic(Duration::from_nanos(1)));
        assert_eq!(compactor.step(), STEP_MIN);
        assert_eq!(compactor.advance(100, true), Some(100));
    }

    #[test]
    fn a_long_period_compacts_every_hour() {
        let mut compactor = Compactor::new(Retention::Periodic(3 * HOUR));
        assert_eq!(compactor.step(), HOUR / 10);
        for step in 0..30 {
            assert_eq!(compactor.advance(100 + step, true), None);
        }
        assert_eq!(compactor.advance(130, true), Some(100));
    }
}
