//! The client library against real servers: ours, and releases of etcd.
//!
//! Tests start in alphabetical order. The longest waits are in `authentication` and `faults`, so they overlap with the rest.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod authentication;
mod concurrency;
mod conveniences;
mod cookbook;
mod examples;
mod faults;
mod fixture;
mod go_naming;
mod go_recipes;
mod naming;
mod outages;
mod pages;
mod recipes;
mod released;
mod retry_rule;
