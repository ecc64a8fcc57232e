//! The client port: connections of clients and the routing of their requests.
//!
//! `accept` distributes connections over the client threads. `connection` detects HTTP/2 or HTTP/1.1 by the first
//! bytes. gRPC calls go through `grpc_calls` and everything else as it is to the [`Backend`]: the services of a member, or
//! those of the gRPC proxy.

mod accept;
mod backend;
mod connection;
mod grpc_calls;
mod http2_service;
mod settings;

pub use accept::{Connections, log_serving};
pub use backend::{Backend, UpgradeSlot};
pub use settings::{Client, Settings};
