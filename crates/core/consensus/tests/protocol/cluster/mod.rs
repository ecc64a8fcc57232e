//! Clusters in one thread, step by step, by golden scripts. `testing/sim` simulates whole members from a seed.

mod member;
mod scripts;
