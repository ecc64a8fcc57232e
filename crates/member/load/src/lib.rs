//! The load of members and of their cluster, as `Inspection.Overview` reports it.
//!
//! ```text
//!   Totals ──record──► LoadHistory ──report──► MemberOverview ──combine──► OverviewResponse
//!   every 5 seconds    of one member           on a Timeline               with the cluster's curves
//! ```
//!
//! A retcd member keeps its own [`LoadHistory`]. For an etcd member, etcdctl keeps one from its metrics. Both use the same code, so
//! the console and `etcdctl top` show the same figures. An unknown value is NaN everywhere.

mod clients;
mod cluster;
mod histogram;
mod history;
mod measures;
mod timeline;

pub use self::clients::{busiest, merge_clients};
pub use self::cluster::{combine, latest};
pub use self::histogram::Buckets;
pub use self::history::{INTERVAL, LoadHistory, Sample, Totals};
pub use self::measures::{Counter, Gauge, Latency};
pub use self::timeline::Timeline;

/// The start of `MemberState.error` for an etcd member that is up. etcdctl and the console match it.
pub const ETCD_MEMBER: &str = "a member of etcd";
/// The release of a retcd member that does not report it.
pub const OLDER_RETCD: &str = "retcd 0.2.1 or older";
