//! Watches, and the views of keys that follow them.
//!
//! ```text
//!   cached_mirror  mirror      a prefix and its changes
//!   subscription               one watch
//!   hub/                       the task that runs all subscriptions of a client on one stream
//!   watcher/  leader           a stream of watches that resumes; a stream that ends with the leader
//! ```

pub(crate) mod cached_mirror;
pub(crate) mod hub;
mod leader;
pub(crate) mod mirror;
mod start;
pub(crate) mod subscription;
pub(crate) mod watcher;
