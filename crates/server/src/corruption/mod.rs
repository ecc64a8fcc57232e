//! Corruption checks: compare the hashes of all members' data.
//!
//! | check | when |
//! |---|---|
//! | [`at_start`] | a member that restarts, before it serves |
//! | [`periodic`] | the leader, at its current revision; every member reads all its data |
//! | [`compactions`] | the leader, with the hashes that members keep of their compactions |
//!
//! As in etcd, each check needs its flag: an etcd member applies no write while it hashes.
//!
//! Each check has only its schedule, etcd's log messages and its reaction. [`hashes`] requests the
//! hashes, and [`retcd_health::hash_comparison`] compares them.
//!
//! A voter that differs from a majority gets the CORRUPT [`alarm`], also if it is the leader. A
//! learner or an observer must not stop the voters, so it gets none. Either kind of member then
//! [checks its own data](own_data), and stops as damaged if the majority has other data.

mod alarm;
pub(crate) mod at_start;
pub(crate) mod compactions;
pub(crate) mod hashes;
pub(crate) mod own_data;
pub(crate) mod periodic;
