//! Ids and times to live of leases.

use std::fmt;
use std::time::Duration;

/// The id of a lease. Numbers will do as well wherever one is wanted; it is shown as etcdctl shows it.
///
/// ```
/// use retcd_client::{LeaseId, Put};
///
/// assert_eq!(LeaseId(0x1234).to_string(), "0000000000001234");
/// assert_eq!(Put::new("k", "v").lease(LeaseId(7)), Put::new("k", "v").lease(7));
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
pub struct LeaseId(pub i64);

impl fmt::Display for LeaseId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:016x}", self.0)
    }
}

/// Its digits alone, as the keys of locks have them.
impl fmt::LowerHex for LeaseId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, formatter)
    }
}

impl From<i64> for LeaseId {
    fn from(id: i64) -> Self {
        LeaseId(id)
    }
}

impl From<LeaseId> for i64 {
    fn from(id: LeaseId) -> Self {
        id.0
    }
}

/// A time to live: a [`Duration`], or a number of seconds. Leases live for whole seconds, so a part of one counts as one.
///
/// ```
/// use std::time::Duration;
/// use retcd_client::Ttl;
///
/// assert_eq!(Ttl::from(Duration::from_millis(1_500)), Ttl::from(2));
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ttl {
    pub(crate) seconds: i64,
}

impl From<i64> for Ttl {
    fn from(seconds: i64) -> Self {
        Ttl { seconds }
    }
}

impl From<Duration> for Ttl {
    fn from(ttl: Duration) -> Self {
        let whole = ttl.as_secs().saturating_add(u64::from(ttl.subsec_nanos() > 0));
        Ttl { seconds: i64::try_from(whole).unwrap_or(i64::MAX) }
    }
}
