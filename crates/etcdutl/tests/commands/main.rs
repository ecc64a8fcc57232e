//! etcdutl as its users run it.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod check;
mod command_line;
mod files;
