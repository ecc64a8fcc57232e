//! HTTP for servers: HTTP/1.1 and HTTP/2 connections, gRPC over them, and how much memory requests may hold together.
//!
//! It knows neither the services of etcd nor its ports: a connection is served with a function or an [`http2::Service`].

pub mod browser;
pub mod grpc;
pub mod http1;
pub mod http2;
pub mod http_response;
pub mod memory_budget;
pub mod received_message;
pub mod stall_timeout;
