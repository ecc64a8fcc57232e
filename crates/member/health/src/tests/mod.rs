//! Tests of the whole path from responses to reports, on the clusters of `world.rs`.

mod monotonicity;
mod plans;
mod rules;
mod verdicts;
mod world;
