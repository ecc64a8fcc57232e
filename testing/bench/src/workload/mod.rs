//! The workloads, one file each.

pub(crate) mod compaction;
pub(crate) mod delete;
pub(crate) mod floor;
pub(crate) mod gateway;
pub(crate) mod idle_watches;
pub(crate) mod kubernetes;
pub(crate) mod lease;
pub(crate) mod lists;
pub(crate) mod mixed;
pub(crate) mod neighbour;
pub(crate) mod overload;
pub(crate) mod preload;
pub(crate) mod put;
pub(crate) mod range;
pub(crate) mod restart;
pub(crate) mod txn;
pub(crate) mod watch;

use crate::client::CallError;

/// The error for an unexpected response.
fn unexpected(text: impl Into<String>) -> CallError {
    CallError::Unexpected(text.into())
}
