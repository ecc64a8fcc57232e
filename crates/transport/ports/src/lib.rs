//! The ports of a server: what listens, who may connect, and the path of a call from its connection to its service.
//!
//! A member and the gRPC proxy serve their clients by the same [`client_port`], each as a
//! [`Backend`](client_port::Backend) of it. Other members connect to the member's own peer port, whose listeners are opened
//! here, too.

pub mod admin;
pub mod calls;
pub mod client_port;
pub mod client_threads;
pub mod connection_limit;
pub mod listeners;
pub mod runtime;
pub mod signal;
