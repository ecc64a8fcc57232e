//! What is sent when: the kinds of requests of N nodes, spread evenly.
//!
//! The engine has one request due after the other at a constant rate. A **frame** says which kind each of them has; it
//! repeats for ever. It lasts 3000 s for one node, and for N nodes an N-th of that, so it is the same for any N.

use std::ops::Range;

use super::tally::Kind;

/// How often each kind is due for one node in 3000 s, with the reason. Kubelets and controllers decide that, not apiservers.
const COUNTS: [(Kind, u64); 8] = [
    // Every 10 s.
    (Kind::LeaseRenewal, 300),
    // Every 5 minutes, and another 3 when something on the node has changed.
    (Kind::NodeStatus, 13),
    // 4 pods per second for 1000 nodes, as in Kubernetes' own scalability tests. As many are deleted.
    (Kind::PodCreate, PODS),
    (Kind::PodUpdate, PODS * UPDATES_PER_POD),
    (Kind::PodRead, PODS * READS_PER_POD),
    (Kind::PodDelete, PODS),
    // Scheduled, pulled, created, started and killed.
    (Kind::EventCreate, PODS * EVENTS_PER_POD),
    // Controllers, operators and users that list something without a resource version.
    (Kind::ConsistentList, 30),
];
const FRAME_SECONDS: f64 = 3_000.0;
const PODS: u64 = 12;
/// Its binding, three changes of its status until it runs, the begin of its end, and its last status.
const UPDATES_PER_POD: u64 = 6;
/// A kubelet reads a pod before it changes the status.
const READS_PER_POD: u64 = 4;
pub(super) const EVENTS_PER_POD: u64 = 5;

/// The pods that must exist at the start, so that those to be deleted are not the newest ones.
pub(super) const PODS_MIN: u64 = 16;

/// A request: the how-manieth of its kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) kind: Kind,
    pub(super) index: u64,
}

#[derive(Debug)]
pub(super) struct Schedule {
    /// The kinds in their order, each with the number of earlier ones of the same kind in the frame.
    frame: Vec<Step>,
}

impl Schedule {
    pub(super) fn new() -> Schedule {
        let mut frame: Vec<_> = COUNTS
            .into_iter()
            .flat_map(|(kind, count)| {
                (0..count)
                    .map(move |index| ((index as f64 + 0.5) / count as f64, Step { kind, index }))
            })
            .collect();
        frame.sort_by(|(one, _), (other, _)| one.total_cmp(other));
        Schedule { frame: frame.into_iter().map(|(_, step)| step).collect() }
    }

    /// Requests per second of this number of nodes.
    pub(super) fn rate(&self, nodes: u64) -> f64 {
        self.frame.len() as f64 / FRAME_SECONDS * nodes as f64
    }

    /// The request with this number in the run.
    pub(super) fn step(&self, number: u64) -> Step {
        let len = self.frame.len() as u64;
        let Step { kind, index } = self.frame[(number % len) as usize];
        Step { kind, index: number / len * count_per_frame(kind) + index }
    }

    /// How many of these requests have this kind.
    pub(super) fn count(&self, kind: Kind, numbers: Range<u64>) -> u64 {
        let before = |number: u64| {
            let len = self.frame.len() as u64;
            let rest = &self.frame[..(number % len) as usize];
            let rest = rest.iter().filter(|step| step.kind == kind).count() as u64;
            number / len * count_per_frame(kind) + rest
        };
        before(numbers.end.max(numbers.start)) - before(numbers.start)
    }
}

/// 0 for kinds that follow from other requests.
fn count_per_frame(kind: Kind) -> u64 {
    COUNTS.iter().find(|(other, _)| *other == kind).map_or(0, |&(_, count)| count)
}

/// The pod of the update with this index, by its position among all pods: first those that exist at the start, then new
/// ones. Each step of a pod comes in another one's turn, so that most have their answer before the next.
pub(super) fn updated_pod(index: u64, pods_at_start: u64) -> u64 {
    let turn = index / UPDATES_PER_POD;
    match index % UPDATES_PER_POD {
        // The end of the oldest pods, before they are deleted.
        0 => turn + 2,
        1 => turn + 1,
        // The binding and the status of the newest ones.
        step => pods_at_start + turn + 1 - step,
    }
}

/// The pod of the read with this index.
pub(super) fn read_pod(index: u64, pods_at_start: u64) -> u64 {
    let turn = index / READS_PER_POD;
    match index % READS_PER_POD {
        0 => turn + 1,
        step => pods_at_start + turn - 1 - step,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_thousand_nodes_renew_a_hundred_leases_per_second() {
        let schedule = Schedule::new();
        let second = schedule.rate(1_000) as u64;
        let renewals = schedule.count(Kind::LeaseRenewal, 0..second * 30);
        assert!((2_960..=3_010).contains(&renewals), "{renewals} in 30 s");
        assert_eq!(schedule.count(Kind::LeaseGrant, 0..1_000_000), 0);
    }

    #[test]
    fn each_step_has_the_next_index_of_its_kind() {
        let schedule = Schedule::new();
        let mut next = BTreeMap::new();
        for number in 0..2_000 {
            let Step { kind, index } = schedule.step(number);
            let expected: &mut u64 = next.entry(kind as usize).or_default();
            assert_eq!(index, *expected, "{kind:?}");
            *expected += 1;
            assert_eq!(schedule.count(kind, 0..number + 1), *expected);
        }
        assert_eq!(schedule.count(Kind::PodCreate, 500..500), 0);
    }

    #[test]
    fn a_pod_is_created_before_its_updates_and_deleted_after_them() {
        let schedule = Schedule::new();
        let start = PODS_MIN;
        // The position of each pod's first step and last one.
        let mut lives: BTreeMap<u64, Vec<Kind>> = BTreeMap::new();
        for number in 0..50_000 {
            let Step { kind, index } = schedule.step(number);
            let pod = match kind {
                Kind::PodCreate => start + index,
                Kind::PodUpdate => updated_pod(index, start),
                Kind::PodRead => read_pod(index, start),
                Kind::PodDelete => index,
                _ => continue,
            };
            lives.entry(pod).or_default().push(kind);
        }
        for (pod, steps) in lives.range(start..start + 500) {
            assert_eq!(steps.first(), Some(&Kind::PodCreate), "{pod}: {steps:?}");
            assert_eq!(steps.last(), Some(&Kind::PodDelete), "{pod}: {steps:?}");
            let count = |kind| steps.iter().filter(|step| **step == kind).count() as u64;
            assert_eq!(count(Kind::PodUpdate), UPDATES_PER_POD, "{pod}");
            assert_eq!(count(Kind::PodRead), READS_PER_POD, "{pod}");
        }
    }
}
