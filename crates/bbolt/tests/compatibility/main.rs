//! Compatibility of database files with bbolt and with etcd's programs.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod bbolt_itself;
mod etcd_snapshots;
