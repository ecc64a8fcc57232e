//! The client library against real servers: ours, and releases of etcd.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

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
mod security;
