//! Tests of the transport: members in one process, raw requests to the peer port, and clusters with a real etcd.

mod go_etcd;
mod loopback;
mod member;
mod port;
mod recorder;
mod snapshots;
