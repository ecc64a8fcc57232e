//! Formats between members, as in etcd's rafthttp: frames, headers and paths; and a few of our [own]. There is no I/O here.

pub mod append;
pub mod chunked;
pub mod frame;
pub mod headers;
pub mod own;
pub mod stream_kind;

#[cfg(test)]
mod properties;
