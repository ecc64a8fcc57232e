//! The table of all routes: who may call each one, and what the audit log records.
//!
//! | port | rows |
//! |---|---|
//! | client: gRPC and the JSON gateway | [`Rpc`] |
//! | client and metrics: other HTTP paths | [`AdminRoute`] |
//! | peer | [`PeerRoute`] |
//!
//! Each port looks a path up here and matches on the result, so a path without a row is not served.
//!
//! The peer port enforces membership from the row. A gRPC method checks its permission itself,
//! because etcd's order of errors differs by method, and writes are checked when they are applied.
//! `testing/system/tests/system/server/routes/` calls every row as every kind of identity, compares
//! the result and the audit line with the row, and generates the manual's security model.

mod http;
mod policy;
mod rpc;

pub use http::{AdminRoute, PeerRoute};
pub use policy::{Effect, Permission, Policy};
pub use rpc::{LimitedMember, Rpc, RpcType, unknown_method};
