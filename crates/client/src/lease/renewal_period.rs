//! How often a lease is renewed.

use std::time::Duration;

/// The time from one renewal to the next, as in etcd's client.
pub(super) fn renewal_period(ttl: Duration) -> Duration {
    ttl / 3
}

/// A session's renewal starts at least this long before the lease may expire: the longest time
/// for two elections with default settings.
#[cfg(feature = "concurrency")]
pub(super) const RENEWAL_MARGIN: Duration = Duration::from_secs(4);

/// The margin does not make renewals more frequent than this.
#[cfg(feature = "concurrency")]
pub(super) const RENEWAL_INTERVAL_MIN: Duration = Duration::from_millis(900);
