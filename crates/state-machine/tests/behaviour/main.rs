//! The store, leases and watches: golden scripts, and random histories against naive models.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod lease;
mod store;
mod watch;
