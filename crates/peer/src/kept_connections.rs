//! Connection pool for frequent requests to peers.

use std::thread::{self, ThreadId};

use parking_lot::Mutex;
use retcd_net::http_connection::Connection;
use retcd_net::url::Url;

/// Maximum number of idle connections. The oldest is closed first.
const IDLE_MAX: usize = 64;

/// A pool of idle connections.
#[derive(Default)]
pub struct ConnectionPool(Mutex<Vec<Idle>>);

struct Idle {
    /// The thread whose runtime polls the socket. Use from another thread would cost an extra wake-up.
    thread: ThreadId,
    url: Url,
    connection: Connection,
}

impl ConnectionPool {
    /// Takes this thread's most recently used connection to `url` out of the pool.
    pub(crate) fn take(&self, url: &Url) -> Option<Connection> {
        let thread = thread::current().id();
        let mut idle = self.0.lock();
        let position = idle.iter().rposition(|idle| idle.thread == thread && idle.url == *url)?;
        Some(idle.remove(position).connection)
    }

    /// Returns a connection to the pool if it is still usable. It must have been opened on this thread.
    pub(crate) fn keep(&self, url: &Url, connection: Connection) {
        if !connection.is_usable() {
            return;
        }
        let idle = Idle { thread: thread::current().id(), url: url.clone(), connection };
        let mut all = self.0.lock();
        let oldest = (all.len() == IDLE_MAX).then(|| all.remove(0));
        all.push(idle);
        drop(all);
        drop(oldest);
    }
}
