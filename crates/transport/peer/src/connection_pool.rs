//! The idle connections to one peer.
//!
//! A peer that restarts may leave its address without closing a connection. A request on such a
//! connection only times out, so the pool is emptied whenever a stream to or from the peer breaks.

use std::thread::{self, ThreadId};

use parking_lot::Mutex;
use retcd_net::http_connection::Connection;
use retcd_net::url::Url;

/// Maximum number of idle connections. The oldest is closed first.
const IDLE_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct ConnectionPool(Mutex<State>);

#[derive(Default)]
struct State {
    /// Counts how often the pool was emptied.
    generation: u64,
    idle: Vec<(Key, Connection)>,
}

/// Connections have different timeouts, so each kind of request has its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Pipeline,
    Probe,
    OwnRequests,
    Leases,
}

#[derive(PartialEq)]
struct Key {
    purpose: Purpose,
    /// The thread whose runtime polls the socket. Use from another thread would cost an extra wake-up.
    thread: ThreadId,
    url: Url,
}

/// The place in the pool for the connection of one request.
pub(crate) struct Slot<'a> {
    pool: &'a ConnectionPool,
    key: Key,
    generation: u64,
}

impl ConnectionPool {
    /// Takes this thread's most recently used connection to `url` out of the pool, if there is one.
    pub(crate) fn take(&self, purpose: Purpose, url: &Url) -> (Slot<'_>, Option<Connection>) {
        let key = Key { purpose, thread: thread::current().id(), url: url.clone() };
        let mut state = self.0.lock();
        let position = state.idle.iter().rposition(|(it, _)| *it == key);
        let connection = position.map(|position| state.idle.remove(position).1);
        (Slot { pool: self, key, generation: state.generation }, connection)
    }

    /// Closes the idle connections. Those in use are closed after their requests.
    pub(crate) fn clear(&self) {
        let mut state = self.0.lock();
        state.generation += 1;
        let idle = std::mem::take(&mut state.idle);
        drop(state);
        drop(idle);
    }
}

impl Slot<'_> {
    /// Returns the connection to the pool, unless it is unusable or the pool was emptied meanwhile.
    pub(crate) fn keep(self, connection: Connection) {
        let mut state = self.pool.0.lock();
        if !connection.is_usable() || state.generation != self.generation {
            return;
        }
        let oldest = (state.idle.len() == IDLE_MAX).then(|| state.idle.remove(0));
        state.idle.push((self.key, connection));
        drop(state);
        drop(oldest);
    }
}

impl std::fmt::Debug for ConnectionPool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConnectionPool").finish_non_exhaustive()
    }
}
