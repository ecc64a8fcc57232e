//! Requests of other members besides Raft messages: members, versions, promotion, leases, hashes.

use std::collections::BTreeSet;
use std::sync::Arc;

use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb as pb;
use retcd_api::retcdpb::{MemberConditions, MemberOverview, OverviewRequest};
use retcd_audit_log::Details;
use retcd_http_server::grpc::Credentials;
use retcd_peer::joining::{Denial, JoinRequest};
use retcd_peer::{BoxFuture, Follower, LeaseError, Minor, PeerCaller, PeerRequests, Versions};
use retcd_replica::VacancyRequest;
use retcd_replica::redundancy::Redundancy;
use retcd_routes::PeerRoute;
use retcd_state_machine::auth::Action;
use retcd_state_machine::cluster::{Member, Vacancy};
use retcd_state_machine::mvcc::HashKv;
use retcd_state_machine::watch::Topic;

use super::{Services, cluster, lease};
use crate::calls::guard;
use crate::calls::logged_calls::note_peer_request;
use crate::health::{member_states, overview};
use crate::membership::admission;
use crate::membership::versions::held_version;
use crate::node::mailbox::Mailbox;

/// Serves requests of other members with the functions that serve clients.
pub(crate) struct PeerService {
    pub(crate) services: Arc<Services>,
}

impl PeerRequests for PeerService {
    fn members(&self) -> Vec<Member> {
        self.services.reader.members()
    }

    fn versions(&self) -> Versions {
        let cluster = self.services.reader.cluster_version();
        let held = held_version(&self.services.reader)
            .filter(|_| self.services.config.holds_cluster_version);
        Versions { held: held.map(Minor::text), storage: cluster.clone(), cluster }
    }

    fn note_reads(&self, reads: &[(Topic, i64)]) -> BTreeSet<Topic> {
        let node = &self.services.node;
        for (topic, revision) in reads {
            node.reads.post_read(*topic, *revision);
        }
        node.channels.mailboxes().iter().flat_map(Mailbox::topics).collect()
    }

    fn requires_authentication(&self) -> bool {
        admission::requires_authentication(&self.services.calls)
    }

    fn audit_database_open(&self, member: u64, address: &str, error: Option<&RpcError>) {
        let (route, details) = (PeerRoute::DatabaseOpen, Details::default().id("member", member));
        note_peer_request(&self.services.calls, route, ("", address), &details, error);
    }

    fn promote(&self, id: u64, caller: PeerCaller) -> BoxFuture<Result<Vec<Member>, RpcError>> {
        let (services, PeerCaller { token, address, is_member }) = (self.services.clone(), caller);
        Box::pin(async move {
            if !services.node.status.is_leader() {
                return Err(RpcError::NotLeader);
            }
            let calls = &services.calls;
            let credentials = token.clone().map_or(Credentials::None, Credentials::Token);
            let promotion = async {
                if !is_member {
                    guard::authorize_with(calls, &credentials, Action::Administer).await?;
                }
                cluster::promote(&services, id).await
            };
            let outcome = promotion.await;
            let user = token.and_then(|it| guard::user_of_token(calls, &it)).unwrap_or_default();
            let (route, details) =
                (PeerRoute::ForwardedPromote, Details::default().id("member", id));
            note_peer_request(calls, route, (&user, &address), &details, outcome.as_ref().err());
            outcome
        })
    }

    fn admit(&self, application: &JoinRequest, address: &str) -> Result<(), Denial> {
        let outcome =
            admission::admit(&self.services.calls, &self.services.join_tokens, application);
        let details = Details::default()
            .list("names", &[&application.name])
            .list("peer_urls", &application.peer_urls)
            .kind(application.kind, false);
        let denial = outcome.as_ref().err();
        let error = denial.map(|it| RpcError::other(Code::PermissionDenied, it.to_string()));
        let calls = &self.services.calls;
        note_peer_request(calls, PeerRoute::Join, ("", address), &details, error.as_ref());
        outcome
    }

    fn place(&self, request: VacancyRequest) -> Vacancy {
        self.services
            .node
            .leader_requests
            .vacancy_for(request, self.services.config.joining.replace_after)
    }

    fn redundancy(&self) -> Option<Redundancy> {
        self.services.node.leader_requests.own_redundancy()
    }

    fn renew_leases(&self, ids: Vec<i64>, follower: Follower) -> BoxFuture<Vec<i64>> {
        let services = self.services.clone();
        Box::pin(async move {
            let mut confirmation = services.node.renewals.confirm_by(follower);
            let ttls = lease::renewal::as_leader(&services, &ids, &mut confirmation).await;
            ttls.unwrap_or_else(|_| vec![0; ids.len()])
        })
    }

    fn renew_lease(&self, id: i64) -> BoxFuture<Result<i64, LeaseError>> {
        let services = self.services.clone();
        Box::pin(async move {
            match lease::renewal::for_trusting_follower(&services, id).await {
                Ok(0) => Err(LeaseError::NotFound),
                Ok(ttl) => Ok(ttl),
                Err(RpcError::NotLeader | RpcError::NoLeader) => Err(LeaseError::NotPrimary),
                Err(_) => Err(LeaseError::ApplyTimeout),
            }
        })
    }

    fn lease_time_to_live(
        &self,
        id: i64,
        keys: bool,
    ) -> BoxFuture<Result<pb::LeaseTimeToLiveResponse, LeaseError>> {
        let services = self.services.clone();
        Box::pin(async move {
            if !services.node.status.is_leader() {
                return Err(LeaseError::NotPrimary);
            }
            services.node.reads.read_barrier().await.map_err(|_| LeaseError::ApplyTimeout)?;
            let (answer, _) = lease::read_time_to_live(&services, id, keys);
            if answer.ttl < 0 { Err(LeaseError::NotFound) } else { Ok(answer) }
        })
    }

    fn has_independent_data(&self) -> bool {
        self.services.own_data.is_independent()
    }

    fn hash_kv(
        &self,
        request: retcd_peer::requests::HashRequest,
    ) -> BoxFuture<Result<HashKv, RpcError>> {
        let services = self.services.clone();
        Box::pin(async move {
            if !services.node.local.profile().holds_keys {
                return Err(guard::no_keys());
            }
            if services.node.local.is_shadow() {
                return Err(RpcError::other(
                    Code::FailedPrecondition,
                    "this member is a shadow, and takes no part in corruption checks",
                ));
            }
            if request.is_compaction {
                return services.reader.stored_hash_kv(request.revision).ok_or(RpcError::Compacted);
            }
            if request.is_self_check {
                return services.node.database.hash_for_self_check(request.revision).await;
            }
            services.node.database.hash_kv(request.revision).await
        })
    }

    fn state(&self) -> BoxFuture<MemberConditions> {
        let services = self.services.clone();
        Box::pin(async move { member_states::own(&services.health).await })
    }

    fn overview(&self, request: OverviewRequest) -> BoxFuture<Result<MemberOverview, RpcError>> {
        let services = self.services.clone();
        Box::pin(async move { overview::own(&services.health, request).await })
    }

    fn downgrade_enabled(&self) -> BoxFuture<Result<bool, RpcError>> {
        let services = self.services.clone();
        Box::pin(async move {
            services.node.reads.read_barrier().await?;
            Ok(services.reader.downgrade().is_enabled)
        })
    }
}
