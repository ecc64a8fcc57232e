//! Leases: their calls, their renewal, and their release.
//!
//! ```text
//!   renewed                    the lease of a session, and the task that renews it
//!   shutdown  holdings         the leases that a client revokes before its program exits
//!   liveness                   until when a lease exists for certain
//!   calls  id                  grant, revoke and keep alive
//!   renewals  lanes            the keep-alive streams that all leases of a client share
//! ```

pub(crate) mod calls;
#[cfg(feature = "concurrency")]
pub(crate) mod holdings;
pub(crate) mod id;
pub(crate) mod lanes;
#[cfg(feature = "concurrency")]
pub(crate) mod liveness;
pub(crate) mod renewals;
#[cfg(feature = "concurrency")]
pub(crate) mod renewed;
#[cfg(feature = "concurrency")]
mod shutdown;
