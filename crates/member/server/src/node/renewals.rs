//! Lease renewals: obtains a leadership [`Confirmation`], and renews leases as of its read index. Nothing here waits for apply.

use std::pin::pin;
use std::sync::Arc;

use retcd_api::error::RpcError;
use retcd_peer::Follower;
use retcd_replica::{Confirmation, Replica};
use retcd_state_machine::lease::Renewed;

use super::channels::Channels;
use super::environment::ServerEnvironment;
use super::local_member::LocalMember;
use super::mailbox::ReplyTo;
use super::membership::Membership;
use super::reads::Reads;

/// Confirms the leadership and renews leases.
pub(crate) struct Renewals {
    pub(super) local: Arc<LocalMember>,
    pub(super) channels: Arc<Channels>,
    pub(super) membership: Arc<Membership>,
    pub(super) reads: Arc<Reads>,
    pub(super) replica: Arc<Replica<ReplyTo>>,
}

impl Renewals {
    /// Obtains a read index. All callers that wait at the same time share one.
    ///
    /// # Errors
    /// [`RpcError::NoLeader`] soon after this member has lost the connections to a quorum, and otherwise a timeout.
    pub(crate) async fn confirm(&self) -> Result<Confirmation, RpcError> {
        let replica = &self.replica;
        if let Some(confirmation) = replica.confirm_alone() {
            return Ok(confirmation);
        }
        let (pending, reply_to) = self.reads.new_read();
        let leading_term = replica.confirm(reply_to, &mut ServerEnvironment::new(&*self.channels));
        let mut pending = pin!(pending);
        let mut had_quorum_at = self.local.now();
        loop {
            if let Ok(answer) = tokio::time::timeout(self.local.poll_interval(), &mut pending).await
            {
                return answer.map(|_| replica.confirmed(leading_term));
            }
            let follows =
                self.replica.leader().is_some_and(|leader| leader != self.local.member_id());
            if follows || self.membership.has_quorum() {
                had_quorum_at = self.local.now();
            } else if self.local.now() > had_quorum_at + self.local.election_timeout() / 4 {
                // The grace period is long enough for a broken connection to reconnect.
                return Err(RpcError::NoLeader);
            }
        }
    }

    /// See [`Replica::confirm_by`](retcd_replica::Replica::confirm_by).
    pub(crate) fn confirm_by(&self, follower: Follower) -> Option<Confirmation> {
        self.replica.confirm_by(follower.id, follower.term)
    }

    /// See [`Replica::renew_leases`](retcd_replica::Replica::renew_leases).
    pub(crate) fn renew_leases(
        &self,
        confirmation: Confirmation,
        leases: &[i64],
    ) -> Vec<Option<Renewed>> {
        self.replica.renew_leases(confirmation, leases, self.local.now())
    }
}
