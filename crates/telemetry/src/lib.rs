//! What operators see of a server: metrics and traces, and the table of gRPC methods by which both count.

pub mod metrics;
pub mod reminder;
pub mod rpc;
pub mod traces;
