//! Checks that locks and leaderships have one holder at a time, by the answers that clients got.

use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request;
use retcd_checkers::history::{Op, Outcome, Record};
use retcd_checkers::{Timeline, check_guarded_writes, check_holds};
use retcd_lock_queue::Held;

use super::Violations;
use super::leases::Leases;
use crate::workload::locks::Log;

#[derive(Default)]
pub(crate) struct Locks {
    /// The writes of members and clients to lock queues, for the history. Their outcome does not matter.
    pub(super) records: Vec<Record>,
    reports: Vec<Report>,
    /// The newest revision of the store, and when a member has first applied it.
    reached: Vec<(i64, u64)>,
}

/// A member has told a client that it has a lock.
struct Report {
    member: u64,
    held: Held,
    /// When the member learned that an older key was gone; 0 if there was none.
    notified_at: u64,
}

impl Locks {
    pub(super) fn revision_reached(&mut self, revision: i64, now: u64) {
        if self.reached.last().is_none_or(|(last, _)| *last < revision) {
            self.reached.push((revision, now));
        }
    }

    pub(crate) fn reported(&mut self, member: u64, held: &Held, notified_at: u64) {
        self.reports.push(Report { member, held: held.clone(), notified_at });
    }

    pub(crate) fn proposed(&mut self, request: &pb::InternalRaftRequest, now: u64) {
        let op = match (&request.txn, &request.delete_range) {
            (Some(txn), _) => txn.success.iter().find_map(|op| op.request.as_ref()).and_then(write),
            (None, Some(delete)) => Some(Op::Delete { key: text(&delete.key) }),
            (None, None) => request.lease_revoke.as_ref().map(|end| Op::Revoke { lease: end.id }),
        };
        let Some(op) = op else { return };
        let outcome = Outcome::Unknown("it does not matter".to_owned());
        let (client, returned) = (usize::MAX, u64::MAX);
        self.records.push(Record { client, op, called: now, returned, outcome });
    }

    pub(super) fn finish(
        &self,
        mut log: Log,
        leases: &Leases,
        timeline: &Timeline,
        violations: &mut Violations,
    ) {
        for hold in &mut log.holds {
            hold.until = hold.until.min(leases.lived_until(hold.lease));
        }
        let found = check_holds(&log.holds).into_iter();
        let found = found.chain(check_guarded_writes(&log.guarded_writes));
        violations.extend(found.map(|violation| violation.to_string()));
        for report in &self.reports {
            let lost_at = self.lost_at(&report.held, timeline);
            if lost_at.is_some_and(|lost_at| lost_at < report.notified_at) {
                let Report { member, held, notified_at } = report;
                violations.push(format!(
                    "member {member} learned at {notified_at} that a lock was free, and reported it as acquired with \
                     {held:?}, which was lost at {lost_at:?}"
                ));
            }
        }
    }

    /// When a member has first applied the deletion of the key.
    fn lost_at(&self, held: &Held, timeline: &Timeline) -> Option<u64> {
        let key = text(&held.key);
        let mut later = timeline.between(held.create_revision + 1, timeline.last());
        let deleted = later.find(|event| event.key == key && event.now.is_none())?.revision;
        let reached = self.reached.partition_point(|(revision, _)| *revision < deleted);
        self.reached.get(reached).map(|(_, now)| *now)
    }
}

fn write(request: &Request) -> Option<Op> {
    match request {
        Request::RequestPut(pb::PutRequest { key, value, lease, .. }) => {
            Some(Op::PutLeased { key: text(key), value: text(value), lease: *lease })
        }
        Request::RequestDeleteRange(delete) => Some(Op::Delete { key: text(&delete.key) }),
        Request::RequestRange(_) | Request::RequestTxn(_) => None,
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use retcd_checkers::Event;
    use retcd_checkers::history::Version;

    use super::*;

    #[test]
    fn a_lock_that_was_lost_before_it_was_free_is_found() {
        let mut timeline = Timeline::default();
        let mut locks = Locks::default();
        let version = Version {
            value: String::new(),
            create_revision: 2,
            mod_revision: 2,
            version: 1,
            lease: 7,
        };
        for (revision, now, reached) in [(2, Some(version), 10), (3, None, 20)] {
            timeline.push(Event { revision, key: "l/7".to_owned(), now }).unwrap();
            locks.revision_reached(revision, reached);
        }
        let held = Held { key: "l/7".into(), create_revision: 2, revision: 2 };
        let mut found = |notified_at| {
            locks.reports.clear();
            locks.reported(1, &held, notified_at);
            let mut violations = Violations::new();
            locks.finish(Log::default(), &Leases::default(), &timeline, &mut violations);
            violations.len()
        };
        assert_eq!(found(19), 0);
        assert_eq!(found(21), 1);
    }
}
