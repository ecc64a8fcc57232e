//! The kinds of requests, and the counts and latencies of each.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::client::CallError;
use crate::engine::Tally;
use crate::report::{Better, Metric};

macro_rules! kinds {
    ($($(#[$comment:meta])* $kind:ident => $name:literal;)*) => {
        /// A kind of request.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Kind { $($(#[$comment])* $kind,)* }

        impl Kind {
            pub(crate) const ALL: &[Kind] = &[$(Kind::$kind,)*];

            pub(crate) fn name(self) -> &'static str {
                match self {
                    $(Kind::$kind => $name,)*
                }
            }

            /// How many were due, answered and refused, then the median and the 99th percentile of their latencies.
            pub(crate) fn metrics(self) -> [Metric; 5] {
                match self {
                    $(Kind::$kind => [
                        Metric { name: concat!($name, "_due"), better: Better::Higher },
                        Metric { name: concat!($name, "_answered"), better: Better::Higher },
                        Metric { name: concat!($name, "_failed"), better: Better::Lower },
                        Metric { name: concat!($name, "_p50_ms"), better: Better::Lower },
                        Metric { name: concat!($name, "_p99_ms"), better: Better::Lower },
                    ],)*
                }
            }
        }
    };
}

kinds! {
    LeaseRenewal => "lease_renewal";
    NodeStatus => "node_status";
    PodCreate => "pod_create";
    PodUpdate => "pod_update";
    PodRead => "pod_read";
    PodDelete => "pod_delete";
    EventCreate => "event_create";
    /// A lease of etcd for the next events.
    LeaseGrant => "lease_grant";
    /// The read of a key that does not exist, for the revision in the header.
    RevisionRead => "revision_read";
    /// Such a read, and the wait until the apiserver's cache has that revision.
    ConsistentList => "consistent_list";
    /// All objects of one kind, when an apiserver starts: a stream, or a page.
    FirstList => "first_list";
    Compaction => "compaction";
}

/// What came of the requests of one kind.
#[derive(Debug)]
pub(crate) struct KindTally {
    pub(crate) kind: Kind,
    pub(crate) due: u64,
    pub(crate) answers: Tally,
}

impl KindTally {
    /// Requests without any answer: the servers could not follow.
    pub(crate) fn unanswered(&self) -> u64 {
        self.due.saturating_sub(self.answers.requests + self.answers.errors)
    }
}

/// The answers to all kinds of requests.
#[derive(Debug)]
pub(super) struct Tallies(Mutex<Vec<KindTally>>);

impl Tallies {
    pub(super) fn new() -> Tallies {
        let tally = |&kind| KindTally { kind, due: 0, answers: Tally::new() };
        Tallies(Mutex::new(Kind::ALL.iter().map(tally).collect()))
    }

    pub(super) fn record<T>(&self, kind: Kind, took: Duration, result: &Result<T, CallError>) {
        let mut tallies = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let answers = &mut tallies[kind as usize].answers;
        match result {
            Ok(_) => answers.record(took, 1),
            Err(error) => answers.record_error(error),
        }
    }

    /// Ends the count. `due` returns how many requests of a kind the schedule had; the others are made only when needed.
    pub(super) fn take(&self, due: impl Fn(Kind) -> u64) -> Vec<KindTally> {
        let mut tallies = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut tallies = std::mem::take(&mut *tallies);
        for tally in &mut tallies {
            tally.due = due(tally.kind).max(tally.answers.requests + tally.answers.errors);
        }
        tallies
    }
}
