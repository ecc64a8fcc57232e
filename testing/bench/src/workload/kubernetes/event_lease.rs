//! The leases with which Kubernetes' events expire. An apiserver uses one for many events.

use std::time::{Duration, Instant};

/// How long a lease gets new events.
const REUSED_FOR: Duration = Duration::from_secs(60);
const EVENTS_MAX: u64 = 1_000;

/// The time to live of each lease: the last of its events must be kept for an hour.
pub(super) const LEASE_TTL_SECONDS: i64 = 60 * 60 + 60;

/// The current lease of one apiserver.
#[derive(Debug, Default)]
pub(super) struct EventLease(Option<Granted>);

#[derive(Debug)]
struct Granted {
    id: i64,
    at: Instant,
    events: u64,
}

impl EventLease {
    /// The lease for another event; `None` if a new one is needed.
    pub(super) fn attach(&mut self, now: Instant) -> Option<i64> {
        let lease = self.0.as_mut()?;
        let is_usable = now.duration_since(lease.at) < REUSED_FOR && lease.events < EVENTS_MAX;
        is_usable.then(|| {
            lease.events += 1;
            lease.id
        })
    }

    /// Keeps a new lease, which already has its first event.
    pub(super) fn replace(&mut self, id: i64, now: Instant) {
        self.0 = Some(Granted { id, at: now, events: 1 });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_has_at_most_a_thousand_events_of_one_minute() {
        let now = Instant::now();
        let mut lease = EventLease::default();
        assert_eq!(lease.attach(now), None);
        lease.replace(7, now);
        for _ in 1..EVENTS_MAX {
            assert_eq!(lease.attach(now), Some(7));
        }
        assert_eq!(lease.attach(now), None);
        lease.replace(8, now);
        assert_eq!(lease.attach(now + Duration::from_secs(59)), Some(8));
        assert_eq!(lease.attach(now + Duration::from_secs(60)), None);
    }
}
