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
pub use self::history::{INTERVAL, LoadHistory, Totals};
pub use self::measures::{Counter, Gauge, Latency};
pub use self::timeline::Timeline;

/// The `error` in the state of an etcd member that has answered at its peer URL.
pub const ETCD_MEMBER: &str = "a member of etcd tells its state only to clients";
