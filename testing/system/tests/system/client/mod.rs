//! The client library against real servers: ours, and releases of etcd.

mod authentication;
mod concurrency;
mod conveniences;
pub(crate) mod examples;
mod faults;
mod fixture;
mod go_naming;
mod go_recipes;
mod lifetimes;
mod naming;
mod outages;
mod pages;
mod recipes;
mod retry_rule;
