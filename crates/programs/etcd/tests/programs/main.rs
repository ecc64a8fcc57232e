//! The process tests of the quick tier. They need only the programs of this package.

#![allow(clippy::unwrap_used, reason = "these are tests")]

mod failed_starts;
mod tour;
