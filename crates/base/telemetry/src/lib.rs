//! What operators see of a server: metrics and traces.

pub mod metrics;
pub mod reminder;
pub mod traces;
