//! Simulated clusters: random seeds, injected bugs, and traces checked against etcd's model of Raft.

mod model;
mod mutants;
mod seeds;

/// A seventh of a run would be spent in the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
