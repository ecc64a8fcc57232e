//! The lease service. Grants and revocations are proposed to the log; renewals are decided by the leader alone.
//!
//! | module | purpose |
//! |---|---|
//! | `keep_alive` | the stream: reads requests in batches, and writes the responses in order |
//! | `renewal` | one batch: its authorization, and attempts until each lease is renewed or gone |
//! | `forwarder` | a follower's requests to the leader, which all streams share |
//! | `attempts` | pauses and the deadline of a request |
//! | `expiry` | the leader's task that revokes expired leases |

mod attempts;
pub(crate) mod expiry;
mod forwarder;
mod keep_alive;
pub(super) mod renewal;

use bytes::Bytes;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_http_server::grpc::Metadata;
use retcd_state_machine::auth::Action;
use retcd_state_machine::check;
use retcd_state_machine::lease::MAX_TTL_SECS;
use retcd_state_machine::limits::Call;

use self::attempts::Attempts;
pub(super) use self::forwarder::Forwarder;
pub(super) use self::keep_alive::KeepAlive;
use super::Services;
use crate::calls::metering::{self, Demand, ResponseMeters};
use crate::calls::{Answer, HeaderKind, decode, growth, guard, mixed_cluster};
use crate::node::Request;

/// The memory of a lease while the list of all leases is sorted and encoded.
const LISTED_LEASE_BYTES: u64 = 40;

pub(super) async fn grant(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let mut request: pb::LeaseGrantRequest = decode(message)?;
    guard::check_quota(&services.calls, check::charge::LEASE_GRANT).await?;
    growth::check_lease_grant(&services.calls)?;
    if request.ttl > MAX_TTL_SECS {
        return Err(RpcError::LeaseTtlTooLarge);
    }
    let caller = guard::require_authenticated(&services.calls, metadata).await?;
    let demand = Demand::new(metadata, caller.as_ref(), None, Call::Write(0));
    metering::admit(&services.calls, demand).await?;
    let is_id_generated = request.id == 0;
    loop {
        if is_id_generated {
            request.id = services.node.proposer.new_lease_id();
        }
        let pending = services.node.proposer.propose_by(
            demand.author,
            Request::LeaseGrant,
            &request,
            caller.as_ref(),
        )?;
        let outcome = pending.await;
        match outcome {
            // The generated id is taken: try another one.
            Err(RpcError::LeaseExist) if is_id_generated => {}
            outcome => return outcome.map(Answer::from),
        }
    }
}

pub(super) async fn revoke(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::LeaseRevokeRequest = decode(message)?;
    let caller = guard::require_authenticated(&services.calls, metadata).await?;
    mixed_cluster::check(&services.calls, caller.as_ref(), Action::ChangeLease(request.id)).await?;
    let author = guard::author(metadata.origin.as_deref(), caller.as_ref());
    services
        .node
        .proposer
        .propose_by(author, Request::LeaseRevoke, &request, caller.as_ref())?
        .await
        .map(Answer::from)
}

pub(super) async fn time_to_live(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::LeaseTimeToLiveRequest = decode(message)?;
    let auth_revision = services.reader.auth_revision();
    guard::require_authenticated(&services.calls, metadata).await?;
    let mut meters = ResponseMeters::default();
    if request.keys {
        // This member may not know yet which keys the lease has.
        if services.reader.auth_is_enabled() {
            services.node.reads.read_barrier().await?;
        }
        meters =
            metering::admit_read(&services.calls, metadata, Action::ReadLease(request.id)).await?.1;
    }
    // A list of the keys takes less memory than their deletion.
    let bytes =
        if request.keys { services.reader.lessor().revocation_bytes(request.id) / 2 } else { 0 };
    let read = async {
        let (response, revision) = if services.node.status.is_leader() {
            services.node.reads.read_barrier().await?;
            read_time_to_live(services, request.id, request.keys)
        } else {
            let response = time_to_live_from_leader(services, &request).await?;
            (response, services.reader.revision())
        };
        Ok(Answer::message(HeaderKind::Full { revision }, &response))
    };
    let answer = services.large_answers.build(bytes, read).await?;
    if request.keys
        && services.reader.auth_is_enabled()
        && auth_revision != services.reader.auth_revision()
    {
        return Err(RpcError::AuthOldRevision);
    }
    Ok(meters.counted(&services.calls, answer))
}

/// Reads a lease from this member, with the revision of the read. Only the leader knows the remaining time.
pub(super) fn read_time_to_live(
    services: &Services,
    id: i64,
    keys: bool,
) -> (pb::LeaseTimeToLiveResponse, i64) {
    retcd_failpoints::hit("beforeLookupWhenLeaseTimeToLive");
    let mut response = pb::LeaseTimeToLiveResponse { id, ttl: -1, ..Default::default() };
    let revision = services.reader.revision();
    let lessor = services.reader.lessor();
    if let Some(lease) = lessor.time_to_live(id, services.node.local.now()) {
        response.ttl = lease.remaining_secs.unwrap_or(lease.granted_ttl_secs);
        response.granted_ttl = lease.granted_ttl_secs;
        if keys {
            let keys = lessor.keys(id).into_iter().flatten();
            response.keys = keys.map(Bytes::copy_from_slice).collect();
        }
    }
    (response, revision)
}

/// Asks the leader for the remaining time of a lease, for a follower's client.
async fn time_to_live_from_leader(
    services: &Services,
    request: &pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse, RpcError> {
    let mut attempts = Attempts::new(services);
    loop {
        if let Some(response) = forwarder::time_to_live(services, request).await {
            // etcd reports a negative TTL between expiry and revocation, but to clients -1 means that the lease is gone.
            let ttl = response.ttl.max(0);
            return Ok(pb::LeaseTimeToLiveResponse { header: None, ttl, ..response });
        }
        // The leader's report that a lease is gone is not enough: an etcd leader may have been deposed.
        services.node.reads.read_barrier().await.map_err(|_| attempts.timeout_error())?;
        let (response, _) = read_time_to_live(services, request.id, request.keys);
        if response.ttl < 0 || services.node.status.is_leader() {
            return Ok(response);
        }
        attempts.pause().await?;
    }
}

pub(super) async fn leases(services: &Services, metadata: &Metadata) -> Result<Answer, RpcError> {
    guard::require_authenticated(&services.calls, metadata).await?;
    services.node.reads.read_barrier().await?;
    let caller = guard::authorize(&services.calls, metadata, Action::ReadAllLeases).await?;
    let bytes = services.reader.lessor().len() as u64 * LISTED_LEASE_BYTES;
    let list = async {
        let leases = services.reader.lessor().leases();
        let leases = leases.into_iter().map(|id| pb::LeaseStatus { id }).collect();
        let header = HeaderKind::Full { revision: services.reader.revision() };
        guard::check_auth_revision(&services.calls, caller.as_ref())?;
        Ok(Answer::message(header, &pb::LeaseLeasesResponse { header: None, leases }))
    };
    services.large_answers.build(bytes, list).await
}
