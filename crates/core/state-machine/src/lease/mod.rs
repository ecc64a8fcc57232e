//! Leases: keys that are deleted together when their lease is not renewed in time.
//!
//! Which leases exist, and which keys are attached to them, is replicated: every member computes it from the log.
//! Expiry is not replicated. Only the *primary*, the lessor of the leader, measures time; it finds expired leases, the
//! server proposes to revoke them, and the revoke is an entry like any other. So replay always gives the same leases on
//! every member.
//!
//! A new leader does not know the expiries of the old one. It starts each lease again with its full time, or with the
//! remaining time that the old leader had stored in a *checkpoint*. So a lease may live longer than granted, never
//! shorter.
//!
//! The lessor has no clock of its own: `now` is any monotonic time of this member, passed by the caller.

mod changes;
mod expiry;
mod lessor;

pub use changes::{Change, changes_of};
pub use lessor::{
    Config, GrantError, KeepAliveError, Lease, Lessor, MAX_TTL_SECS, NotFound, Renewed, TimeToLive,
};
