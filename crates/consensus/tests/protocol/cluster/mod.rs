//! Clusters in one thread, step by step, by golden scripts. `crates/sim` simulates whole members from a seed.

mod member;
mod scripts;
