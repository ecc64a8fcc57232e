//! The files of a member, on a simulated disk.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod simulated_disk;
