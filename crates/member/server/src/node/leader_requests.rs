//! Membership queries that only the leader can answer. Other members send them to its peer port.

use std::sync::Arc;
use std::time::Duration;

use retcd_replica::redundancy::Redundancy;
use retcd_replica::{Command, Replica, VacancyRequest};
use retcd_state_machine::cluster::Vacancy;

use super::channels::Channels;
use super::local_member::LocalMember;
use super::mailbox::ReplyTo;
use super::membership::Membership;
use super::status::Status;

/// How many election timeouts to wait for the leader's answer. A new leader needs two to detect a missing member.
const UNDECIDED_TIMEOUTS_MAX: u32 = 3;

/// Why the redundancy is not known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unknown {
    /// The leader is an etcd member.
    Unsupported,
    NoAnswer,
}

/// Answers membership queries, or sends them to the leader.
pub(crate) struct LeaderRequests {
    pub(super) local: Arc<LocalMember>,
    pub(super) channels: Arc<Channels>,
    pub(super) membership: Arc<Membership>,
    pub(super) status: Arc<Status>,
    pub(super) replica: Arc<Replica<ReplyTo>>,
}

impl LeaderRequests {
    /// See [`Replica::redundancy`](retcd_replica::Replica::redundancy).
    pub(crate) fn own_redundancy(&self) -> Option<Redundancy> {
        let mut redundancy = self.replica.redundancy(self.local.now())?;
        let network = self.membership.network();
        redundancy
            .set_missing(|id| id != self.local.member_id() && network.active_since(id).is_none());
        Some(redundancy)
    }

    /// The redundancy as the leader sees it. Fails at once without a leader.
    pub(crate) async fn redundancy(&self) -> Result<Redundancy, Unknown> {
        let deadline = self.local.now() + UNDECIDED_TIMEOUTS_MAX * self.local.election_timeout();
        while self.status.serving_leader().is_some() && self.local.now() < deadline {
            if let Some(redundancy) = self.own_redundancy() {
                return Ok(redundancy);
            }
            let (leader, network) = (self.membership.leader_client(), self.membership.network());
            let answer = leader.ask(self.local.peer_timeout(), |client| {
                client.redundancy(network.credential(client.url))
            });
            match answer.await {
                Ok(Some(Some(redundancy))) => return Ok(redundancy),
                Ok(Some(None)) => {}
                Ok(None) => return Err(Unknown::Unsupported),
                Err(error) => {
                    tracing::debug!(%error, "could not ask the leader for the redundancy");
                }
            }
            tokio::time::sleep(self.local.settings.heartbeat_interval).await;
        }
        Err(Unknown::NoAnswer)
    }

    /// See [`Replica::vacancy_for`](retcd_replica::Replica::vacancy_for).
    pub(crate) fn vacancy_for(&self, request: VacancyRequest, after: Option<Duration>) -> Vacancy {
        let (place, removal) = self.replica.vacancy_for(request, after, self.local.now());
        if let Some(removal) = removal {
            tracing::warn!(
                member_id = %format!("{:x}", removal.member),
                newcomer_id = %format!("{:x}", request.newcomer),
                "a member has been down for longer than --replace-after; a joining member replaces it"
            );
            self.channels.command(Command::RemoveAbsent(removal));
        }
        place
    }
}
