//! Maintenance that a member does by itself. The calls that an operator makes are in
//! `services/maintenance.rs`.

pub(crate) mod alarms;
pub(crate) mod auto_compaction;
pub(crate) mod auto_defrag;
pub(crate) mod key_rotation;
pub(crate) mod quota;
pub(crate) mod scrub;
