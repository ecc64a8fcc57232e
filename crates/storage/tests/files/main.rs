//! The files of a member: on a simulated disk, and exchanged with etcd.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod etcd_wal;
mod simulated_disk;
