//! The store, leases and watches: golden scripts, and random histories against naive models.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod lease;
mod store;
mod watch;

/// All cases with `LONG_TESTS`, otherwise a fifth of them.
fn cases(long: u32) -> u32 {
    if std::env::var_os("LONG_TESTS").is_some() { long } else { long / 5 }
}
