//! Coordination between processes: sessions, locks, elections, barriers, queues, software transactional memory.
//!
//! ```text
//!   mutex   rw_mutex   election   barrier        stm      queue
//!       \       |         |        /              reads, then one guarded transaction
//!               lock_queue                        keys under a prefix, the oldest first
//!                   │
//!               key_owner                         puts and deletes the key that a session's tasks share
//!                   │
//!                session                          a lease that is kept alive in the background
//! ```
//!
//! Keys are those of etcd's Go packages `clientv3/concurrency` and `recipes`, so programs in both languages exclude
//! each other. Each session that wants a lock puts the key `<name>/<lease id in hex>` under its lease; the key with the
//! lowest create revision owns the lock. Everybody else waits for the deletion of the key right before its own, so one
//! release wakes one waiter.
//!
//! A lease may end while its owner is paused and does not know. So what a lock protects should refuse late writes: pass
//! [`Locked::fencing_token`] along, or add [`Locked::is_owner`] to the transaction that writes.
//!
//! Dropping means giving up: a dropped [`Locked`] or [`Leadership`] is released in the background, and a
//! [`Mutex::lock`] or [`Election::campaign`] that is dropped while it waits leaves the queue. A
//! program that is about to exit calls [`Client::shutdown`](crate::Client::shutdown).

use std::fmt;

use retcd_api::error::RpcError;

mod barrier;
mod election;
mod key_owner;
pub(crate) mod leasing;
mod lock_queue;
mod mutex;
mod queue;
#[doc(hidden)]
pub mod queue_requests;
mod requests;
mod rw_mutex;
mod session;
mod stm;

pub use barrier::{DoubleBarrier, Entered};
pub use election::{Election, Leadership, Observer};
pub use mutex::{Locked, Mutex};
pub use queue::{PriorityQueue, Queue};
pub(crate) use requests::next_event;
pub use rw_mutex::RwMutex;
pub use session::{SESSION_TTL, Session};
pub use stm::{Committed, Isolation, Stm, transact};

/// Errors of the recipes. The texts are those of etcd's Go package.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// A call failed.
    Client(crate::Error),
    /// Another session holds the mutex, or is ahead in its queue.
    Locked,
    /// The lease has ended, and with it every lock and leadership of the session.
    SessionExpired,
    /// The leadership has been lost.
    NotLeader,
    /// The election has no leader.
    NoLeader,
    /// As many as a barrier waits for have entered it already.
    TooManyClients,
    /// A key below a priority queue that the queue has not made.
    ForeignItem(bytes::Bytes),
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Client(error) => error.fmt(formatter),
            Error::Locked => formatter.write_str("mutex: Locked by another session"),
            Error::SessionExpired => formatter.write_str(RpcError::SessionExpired.message()),
            Error::NotLeader => formatter.write_str(RpcError::ElectionNotLeader.message()),
            Error::NoLeader => formatter.write_str(RpcError::ElectionNoLeader.message()),
            Error::TooManyClients => formatter.write_str("too many clients"),
            Error::ForeignItem(key) => {
                write!(formatter, "key {key:?} does not belong to the queue")
            }
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        if let Error::Client(error) = self { error.source() } else { None }
    }
}

impl From<crate::Error> for Error {
    fn from(error: crate::Error) -> Self {
        Error::Client(error)
    }
}
