//! Lease renewals: obtains a leadership [`Confirmation`], and renews leases as of its read index. Nothing here waits for apply.

use std::pin::pin;
use std::time::Duration;

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::LeaseRevokeRequest;
use retcd_peer::Follower;
use retcd_replica::Confirmation;
use retcd_state_machine::lease::Renewed;

use super::environment::ServerEnvironment;
use super::handle::NodeHandle;
use super::request::Request;

impl NodeHandle {
    /// Obtains a read index. All callers that wait at the same time share one.
    ///
    /// # Errors
    /// [`RpcError::NoLeader`] soon after this member has lost the connections to a quorum, and otherwise a timeout.
    pub(crate) async fn confirm(&self) -> Result<Confirmation, RpcError> {
        let replica = &self.shared.replica;
        if let Some(confirmation) = replica.confirm_alone() {
            return Ok(confirmation);
        }
        let (pending, reply_to) = self.new_read();
        let leading_term = replica.confirm(reply_to, &mut ServerEnvironment::new(self));
        let mut pending = pin!(pending);
        let mut had_quorum_at = self.now();
        loop {
            if let Ok(answer) = tokio::time::timeout(self.poll_interval(), &mut pending).await {
                return answer.map(|_| replica.confirmed(leading_term));
            }
            let follows = self.leader().is_some_and(|leader| leader != self.member_id());
            if follows || self.has_quorum() {
                had_quorum_at = self.now();
            } else if self.now() > had_quorum_at + self.election_timeout() / 4 {
                // The grace period is long enough for a broken connection to reconnect.
                return Err(RpcError::NoLeader);
            }
        }
    }

    /// See [`Replica::confirm_by`](retcd_replica::Replica::confirm_by).
    pub(crate) fn confirm_by(&self, follower: Follower) -> Option<Confirmation> {
        self.shared.replica.confirm_by(follower.id, follower.term)
    }

    /// See [`Replica::renew_leases`](retcd_replica::Replica::renew_leases).
    pub(crate) fn renew_leases(
        &self,
        confirmation: Confirmation,
        leases: &[i64],
    ) -> Vec<Option<Renewed>> {
        self.shared.replica.renew_leases(confirmation, leases, self.now())
    }

    /// Proposes the revocation of a lease that has expired by the clock of the leader of `term`. If that is refused, the lessor
    /// returns the lease again later.
    pub(crate) fn propose_expiry(&self, term: u64, revoke: LeaseRevokeRequest) {
        if self.propose_as_leader(term, Request::LeaseRevoke, &revoke).is_ok() {
            self.metrics().server_lease_expired_total.increment();
        }
    }

    /// How often a call that waits for other members checks the leader and the connections.
    pub(crate) fn poll_interval(&self) -> Duration {
        self.shared.settings.heartbeat_interval / 2
    }
}
