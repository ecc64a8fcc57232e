//! Tests of the lessor: scripts, and random calls against a naive model.

mod model;
mod scripts;
