//! Leases: their calls, their renewal, and their release.
//!
//! ```text
//!   session_lease                       the lease of a session, and the task that renews it
//!   shutdown  holdings                  the leases that a client revokes before its program exits
//!   liveness  renewal_period            until when a lease exists for certain; when it is renewed
//!   calls  id                           grant, revoke and keep alive
//!   keep_alive_streams  stream_queues   the streams that all leases of a client share
//! ```

pub(crate) mod calls;
#[cfg(feature = "concurrency")]
pub(crate) mod holdings;
pub(crate) mod id;
pub(crate) mod keep_alive_streams;
#[cfg(feature = "concurrency")]
pub(crate) mod liveness;
mod renewal_period;
#[cfg(feature = "concurrency")]
pub(crate) mod session_lease;
#[cfg(feature = "concurrency")]
mod shutdown;
pub(crate) mod stream_queues;
