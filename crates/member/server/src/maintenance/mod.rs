//! Maintenance that a member does by itself. The calls that an operator makes are in
//! `services/maintenance.rs`.

pub(crate) mod auto_compaction;
pub(crate) mod auto_defrag;
pub(crate) mod etcd_quota;
pub(crate) mod key_rotation;
pub(crate) mod scrub;
pub(crate) mod stale_alarms;
