//! The compatibility promise: a program that follows the last release's manual keeps working.
//!
//! `tables.rs` compares the reference of both releases, and `programs.rs` runs the last release's
//! documented Rust programs with the current crates. `intended.rs` lists the exceptions.

mod intended;
mod programs;
mod tables;
