//! [`Exports`]: the limits of running exports.

use std::sync::Arc;

use tokio::sync::Semaphore;

/// Exports to members at once; more wait. etcd has as many snapshot messages in flight.
const MEMBERS_MAX: usize = 16;
/// Exports to clients at once; more are refused. Each takes a thread and pins a state, and slow clients must not delay
/// members.
const CLIENTS_MAX: usize = 16;

/// Clones share the limits.
#[derive(Debug, Clone)]
pub(crate) struct Exports {
    pub(crate) to_members: Arc<Semaphore>,
    pub(crate) to_clients: Arc<Semaphore>,
}

impl Default for Exports {
    fn default() -> Self {
        Exports {
            to_members: Arc::new(Semaphore::new(MEMBERS_MAX)),
            to_clients: Arc::new(Semaphore::new(CLIENTS_MAX)),
        }
    }
}
