//! Checks that no lease expires before its time to live is over.
//!
//! An acknowledged grant or keep-alive guarantees the time to live from the start of the call on. Leases that a client
//! revokes are not checked. No lease is renewed once a client could know of its end.

use std::collections::{BTreeMap, BTreeSet};

use retcd_checkers::history::{Op, Outcome, Record};
use retcd_state_machine::Applied;

use super::Violations;

#[derive(Default)]
pub(crate) struct Leases {
    /// When the grant was acknowledged.
    granted: BTreeMap<i64, u64>,
    /// The earliest expiry that clients may see.
    guaranteed: BTreeMap<i64, u64>,
    /// When it was first proposed to revoke it, by a client or because it had expired.
    first_end: BTreeMap<i64, u64>,
    revoked: BTreeSet<i64>,
    clock_jumped: u64,
    /// Until when each lease lived for sure, also if a clock has jumped since.
    lived: BTreeMap<i64, u64>,
    /// Expired leases and the time of their revocation, by its request id.
    expiries: BTreeMap<u64, (i64, u64)>,
    /// When such a revocation was first applied.
    gone: BTreeMap<i64, u64>,
    /// When a client was first told that it does not exist any more.
    reported_gone: BTreeMap<i64, u64>,
}

impl Leases {
    pub(crate) fn acknowledged(&mut self, lease: i64, called: u64, steps: u64, now: u64) {
        self.granted.entry(lease).or_insert(now);
        let lived = self.lived.entry(lease).or_default();
        *lived = (*lived).max(if called <= self.clock_jumped { called } else { called + steps });
        if called <= self.clock_jumped {
            return;
        }
        let guaranteed = self.guaranteed.entry(lease).or_default();
        *guaranteed = (*guaranteed).max(called + steps);
    }

    pub(crate) fn report_gone(&mut self, lease: i64, now: u64) {
        self.reported_gone.entry(lease).or_insert(now);
    }

    /// A call that started at `called` has renewed the lease.
    pub(crate) fn check_not_revived(&self, lease: i64, called: u64, violations: &mut Violations) {
        let ended = self.gone.get(&lease).into_iter().chain(self.reported_gone.get(&lease)).min();
        if let Some(ended) = ended.filter(|ended| **ended < called) {
            violations
                .push(format!("lease {lease} was renewed at {called}, after its end at {ended}"));
        }
    }

    /// Some clock has jumped: what it had measured counts for nothing.
    pub(crate) fn clock_jumped(&mut self, now: u64) {
        self.guaranteed.clear();
        for lived in self.lived.values_mut() {
            *lived = (*lived).min(now);
        }
        self.clock_jumped = now;
    }

    /// Until when the lease lived for sure, if no client has revoked it.
    pub(super) fn lived_until(&self, lease: i64) -> u64 {
        self.lived.get(&lease).copied().unwrap_or(0)
    }

    pub(crate) fn revoke_called(&mut self, lease: i64, now: u64) {
        self.revoked.insert(lease);
        self.first_end.entry(lease).or_insert(now);
    }

    /// A client got "lease not found" for a call that started at `called`.
    pub(crate) fn missed(
        &mut self,
        lease: i64,
        called: u64,
        now: u64,
        violations: &mut Violations,
    ) {
        let is_granted = self.granted.get(&lease).is_some_and(|granted| *granted < called);
        let may_be_over = self.first_end.get(&lease).is_some_and(|end| *end <= now);
        if is_granted {
            self.report_gone(lease, now);
        }
        if is_granted && !may_be_over {
            violations.push(format!("lease {lease} was granted, and is gone without an end"));
        }
    }

    pub(super) fn expires(&mut self, request_id: u64, lease: i64, now: u64) {
        self.expiries.insert(request_id, (lease, now));
        self.first_end.entry(lease).or_insert(now);
    }

    pub(super) fn applied(&mut self, applied: &Applied, now: u64) {
        if let Some(&(lease, _)) = self.expiries.get(&applied.request_id)
            && applied.outcome.is_ok()
        {
            self.gone.entry(lease).or_insert(now);
        }
    }

    /// The revocations of expired leases, for the history; no client sees their outcome.
    pub(super) fn records(&self) -> Vec<Record> {
        let record = |&(lease, called): &(i64, u64)| Record {
            client: usize::MAX,
            op: Op::Revoke { lease },
            called,
            returned: u64::MAX,
            outcome: Outcome::Unknown("no client waits for it".to_owned()),
        };
        self.expiries.values().map(record).collect()
    }

    pub(crate) fn expired(&self) -> usize {
        self.gone.len()
    }

    pub(super) fn finish(&self, violations: &mut Violations) {
        for (lease, gone) in &self.gone {
            let guaranteed = self.guaranteed.get(lease).copied().unwrap_or(0);
            if *gone < guaranteed && !self.revoked.contains(lease) {
                violations.push(format!(
                    "lease {lease} expired at {gone}, but was guaranteed until {guaranteed}"
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use retcd_state_machine::{Rejection, Response};

    use super::*;

    fn revoked(outcome: Result<Response, Rejection>) -> Applied {
        Applied {
            index: 1,
            request_id: 5,
            outcome,
            exceeds_quota: false,
            conf_change: None,
            is_skipped: false,
            is_publication: false,
        }
    }

    /// Granted for 100 steps from 10 on, kept alive at 50, expired at `at`.
    fn expired(at: u64) -> Leases {
        let mut leases = Leases::default();
        leases.acknowledged(7, 10, 100, 12);
        leases.acknowledged(7, 50, 100, 60);
        leases.expires(5, 7, at);
        leases.applied(&revoked(Err(Rejection::LeaseNotFound(7))), 20);
        leases.applied(&revoked(Ok(Response::default())), at);
        leases
    }

    #[test]
    fn a_lease_that_expires_early_is_found() {
        let violations = |leases: &Leases| {
            let mut violations = Violations::new();
            leases.finish(&mut violations);
            violations
        };
        assert!(violations(&expired(150)).is_empty());
        assert_eq!(violations(&expired(149)).len(), 1);
        let mut revoked = expired(149);
        revoked.revoke_called(7, 148);
        assert!(violations(&revoked).is_empty());
    }

    #[test]
    fn a_renewal_after_the_end_is_found() {
        let mut violations = Violations::new();
        expired(150).check_not_revived(7, 150, &mut violations);
        assert!(violations.is_empty());
        expired(150).check_not_revived(7, 151, &mut violations);
        assert_eq!(violations.len(), 1);
    }

    #[test]
    fn a_lease_that_is_lost_is_found() {
        let missed = |called, now| {
            let mut violations = Violations::new();
            expired(150).missed(7, called, now, &mut violations);
            violations.len()
        };
        assert_eq!(missed(20, 30), 1);
        assert_eq!(missed(11, 30), 0, "the grant was not acknowledged when the call was made");
        assert_eq!(missed(20, 150), 0);
    }
}
