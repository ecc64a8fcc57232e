//! Simulated clusters: random seeds, injected bugs, and traces checked against etcd's model of Raft.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod model;
mod mutants;
mod seeds;

/// A seventh of a run would be spent in the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
