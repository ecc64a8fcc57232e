//! Leases: their calls, their renewal, and their release.
//!
//! ```text
//!   shutdown                   the leases that a client revokes before its program exits
//!   calls  id                  grant, revoke and keep alive
//!   renewals                   the keep-alive streams that all leases of a client share
//! ```

pub(crate) mod calls;
pub(crate) mod id;
pub(crate) mod renewals;
#[cfg(feature = "concurrency")]
pub(crate) mod shutdown;
