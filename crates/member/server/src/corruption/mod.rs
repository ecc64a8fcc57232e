//! Corruption checks: compare the hashes of all members' data.
//!
//! Among retcd members, each member [compares its own data](own_data) by default, and stops if a
//! majority has other data. etcd's checks run in addition:
//!
//! | check | when |
//! |---|---|
//! | [`at_start`] | a member that restarts, before it serves |
//! | [`periodic`] | the leader, at its current revision; every member reads all its data |
//! | [`compactions`] | the leader, with the hashes that members keep of their compactions |
//!
//! As in etcd, each of them needs its flag: an etcd member applies no write while it hashes. Each
//! has only its schedule, etcd's log messages and its reaction. [`hashes`] requests the hashes, and
//! [`retcd_health::hash_comparison`] compares them. A voter that differs from a majority gets the
//! CORRUPT [`alarm`], also if it is the leader. A learner or an observer must not stop the voters,
//! so it gets none.

mod alarm;
pub(crate) mod at_start;
pub(crate) mod compactions;
pub(crate) mod hashes;
pub(crate) mod own_data;
pub(crate) mod periodic;
