//! Tests of the state machine: scripts of requests with their responses, and random histories against a naive model.

#![allow(clippy::cast_possible_wrap, reason = "a panic fails the test")]

mod auth;
mod compaction;
mod concurrent;
mod histories;
mod inspection;
mod large_answers;
mod limits;
mod long_entries;
mod member;
mod model;
mod odd_entries;
mod permissions;
mod scripts;
mod stamps;
mod stored_reads;
mod txn_text;
mod value_cache;
