//! The system tier: real members, proxies and tools as processes, and the whole simulation.
//!
//! `cargo test-system` runs all tests, and `cargo test-system server::locks::` those of one file.
//! They form one executable, so that they are linked once and share one queue.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "these are tests")]

mod client;
mod embedded;
mod etcd_formats;
mod etcdctl;
mod etcdutl;
mod faults;
mod fixture;
mod last_release;
mod server;
mod signals;
mod simulation;
mod tools;
