//! [`Control`]: direct access to a running member for the program that hosts it.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;

use crate::services::Services;
use crate::services::lease::expiry;

/// Keeps the member's database open, so it must be dropped before the next start. The futures of its methods do not.
pub struct Control {
    pub(crate) services: Arc<Services>,
    pub(crate) background: Handle,
    pub(crate) client_threads: Arc<[Handle]>,
}

impl Control {
    pub fn member_id(&self) -> u64 {
        self.services.node.local.member_id()
    }

    /// The term in which this member leads, as far as it knows.
    pub fn leading_term(&self) -> Option<u64> {
        self.services.node.status.leading_term()
    }

    pub fn has_leader(&self) -> bool {
        self.services.node.status.leader().is_some()
    }

    /// Starts an election without waiting for the timeout.
    pub fn campaign(&self) {
        self.services.node.leadership.campaign();
    }

    /// Whether this member leads, as confirmed by a quorum after this call.
    pub fn confirm_leadership(&self) -> impl Future<Output = bool> + use<> {
        let node = self.services.node.clone();
        let confirm =
            async move { node.reads.read_barrier().await.is_ok() && node.status.is_leader() };
        let confirmed = self.background.spawn(confirm);
        async { confirmed.await.unwrap_or(false) }
    }

    /// Advances the lease clock. On the leader, the future completes when the expired leases are revoked.
    pub fn advance_lease_clock(&self, by: Duration) -> impl Future<Output = ()> + use<> {
        let Services { node, reader, .. } = &*self.services;
        let advance = expiry::advance_lease_clock(node.clone(), reader.clone(), by);
        let advanced = self.background.spawn(advance);
        async { advanced.await.unwrap_or_default() }
    }

    /// The runtimes that serve clients and other members. Each has one thread.
    pub fn runtimes(&self) -> impl Iterator<Item = &Handle> {
        self.client_threads.iter().chain([&self.background])
    }
}
