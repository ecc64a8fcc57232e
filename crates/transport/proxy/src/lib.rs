//! The proxies in front of a cluster: `etcd grpc-proxy` handles gRPC calls, `etcd gateway` only forwards connections.

mod discovery;
pub mod grpc_proxy;
pub mod tcp_proxy;
