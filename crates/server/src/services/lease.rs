//! The lease service. Grants and revokes are proposed to the log; keep-alives are handled by the leader alone.

use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_http_server::grpc::{
    Credentials, FRAME_PREFIX_BYTES, MessageStream, Metadata, frame_prefix,
};
use retcd_peer::LeaseError;
use retcd_peer::client::{self, Client};
use retcd_ports::calls::Requests;
use retcd_state_machine::auth::Action;
use retcd_state_machine::check;
use retcd_state_machine::lease::{KeepAliveError, MAX_TTL_SECS};
use retcd_state_machine::limits::Call;
use tokio::sync::SemaphorePermit;

use super::kv::encoded;
use super::limits::{self, Demand};
use super::{Answer, HeaderKind, Services, decode, guard};
use crate::node::mailbox::Pending;
use crate::node::{NodeHandle, Request};

pub(super) async fn grant(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let mut request: pb::LeaseGrantRequest = decode(message)?;
    guard::check_quota(services, check::charge::LEASE_GRANT).await?;
    if request.ttl > MAX_TTL_SECS {
        return Err(RpcError::LeaseTtlTooLarge);
    }
    let caller = guard::require_authenticated(services, metadata).await?;
    let demand = Demand::new(metadata, caller.as_ref(), None, Call::Write(0));
    limits::admit(services, demand).await?;
    let is_id_generated = request.id == 0;
    loop {
        if is_id_generated {
            request.id = services.node.new_lease_id();
        }
        let pending = services.node.propose_by(
            demand.author,
            Request::LeaseGrant,
            &encoded(&request),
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
    decode::<pb::LeaseRevokeRequest>(message.clone())?;
    let caller = guard::require_authenticated(services, metadata).await?;
    let author = guard::author(metadata.origin.as_deref(), caller.as_ref());
    services
        .node
        .propose_by(author, Request::LeaseRevoke, &message, caller.as_ref())?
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
    guard::require_authenticated(services, metadata).await?;
    if request.keys {
        // This member may not know yet which keys the lease has.
        if services.reader.auth_is_enabled() {
            services.node.read_barrier().await?;
        }
        guard::authorize(services, metadata, Action::ReadLease(request.id)).await?;
    }
    let (response, revision) = if services.node.is_leader() {
        services.node.read_barrier().await?;
        read_time_to_live(services, request.id, request.keys)
    } else {
        let response = time_to_live_from_leader(services, &request).await?;
        (response, services.reader.revision())
    };
    if request.keys
        && services.reader.auth_is_enabled()
        && auth_revision != services.reader.auth_revision()
    {
        return Err(RpcError::AuthOldRevision);
    }
    Ok(Answer::message(HeaderKind::Full { revision }, &response))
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
    if let Some(lease) = lessor.time_to_live(id, services.node.now()) {
        response.ttl = lease.remaining_secs.unwrap_or(lease.granted_ttl_secs);
        response.granted_ttl = lease.granted_ttl_secs;
        if keys {
            let keys = lessor.keys(id).into_iter().flatten();
            response.keys = keys.map(Bytes::copy_from_slice).collect();
        }
    }
    (response, revision)
}

/// Waits until one more request may be forwarded. `None` at the deadline.
async fn forward_permit(services: &Services, deadline: Duration) -> Option<SemaphorePermit<'_>> {
    let limit = deadline.saturating_sub(services.node.now());
    tokio::time::timeout(limit, services.lease_forwards.acquire()).await.ok()?.ok()
}

/// Asks the leader for the remaining time of a lease, for a follower's client.
async fn time_to_live_from_leader(
    services: &Services,
    request: &pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse, RpcError> {
    let node = &services.node;
    let deadline = node.now() + services.config.request_timeout();
    while node.now() < deadline {
        for url in node.leader_urls() {
            let Some(_permit) = forward_permit(services, deadline).await else { break };
            let limit = deadline.saturating_sub(node.now());
            let client = Client { dialer: node.network().dialer(), url: &url, limit };
            match client.lease_time_to_live(request.id, request.keys).await {
                Ok(answer) => return Ok(pb::LeaseTimeToLiveResponse { header: None, ..answer }),
                Err(client::Error::Lease(LeaseError::NotFound)) => {
                    let unknown = pb::LeaseTimeToLiveResponse {
                        id: request.id,
                        ttl: -1,
                        ..Default::default()
                    };
                    return Ok(unknown);
                }
                Err(error) => tracing::debug!(%error, "could not ask the leader about a lease"),
            }
        }
        if node.is_leader() {
            node.read_barrier().await?;
            return Ok(read_time_to_live(services, request.id, request.keys).0);
        }
        tokio::time::sleep(FORWARD_PAUSE).await;
    }
    Err(if node.leader().is_none() { RpcError::NoLeader } else { RpcError::Timeout })
}

/// Renews a lease as the leader. Returns its TTL in seconds. The caller must have passed the read barrier: see
/// [`KeepAlive`].
pub(super) async fn renew(services: &Services, id: i64) -> Result<i64, KeepAliveError> {
    retcd_failpoints::hit("beforeCheckpointInLeaseRenew");
    let mut renewed = services.reader.lessor().keep_alive(id, services.node.now())?;
    if renewed.needs_checkpoint_clear {
        let cleared = match propose_checkpoint_clear(services, id) {
            Ok(pending) => pending.await,
            Err(error) => Err(error),
        };
        cleared.map_err(|_| KeepAliveError::NotPrimary)?;
        // It may have been revoked meanwhile.
        renewed = services.reader.lessor().keep_alive(id, services.node.now())?;
    }
    services.node.metrics().lease_renewed_total.increment();
    Ok(renewed.ttl_secs)
}

/// Proposes to clear the checkpointed remaining time of a renewed lease. This must be applied before the client gets
/// the response, or a new leader could expire the lease too early.
fn propose_checkpoint_clear(services: &Services, id: i64) -> Result<Pending, RpcError> {
    let checkpoint = pb::LeaseCheckpoint { id, remaining_ttl: 0 };
    let request = pb::LeaseCheckpointRequest { checkpoints: vec![checkpoint] };
    services.node.propose(Request::LeaseCheckpoint, &encoded(&request), None)
}

/// Asks the leader to renew a lease, for a follower's client. Returns the TTL in seconds, 0 if the lease does not
/// exist.
async fn renew_at_leader(services: Arc<Services>, id: i64) -> Result<i64, RpcError> {
    let node = &services.node;
    let deadline = node.now() + services.config.request_timeout();
    let mut is_first = true;
    while node.now() < deadline {
        let leader = node.leader();
        for url in node.leader_urls() {
            let Some(_permit) = forward_permit(&services, deadline).await else { break };
            // This member confirms the leader only as of now. A new one lets all leases live an election timeout longer, so
            // the answer may take as long. Later attempts leave the confirmation to the leader.
            let follower = mem::take(&mut is_first).then(|| node.as_follower());
            let timeout = follower.map_or(Duration::MAX, |_| services.config.election_timeout);
            let limit = deadline.saturating_sub(node.now()).min(timeout);
            let client = Client { dialer: node.network().dialer(), url: &url, limit };
            let renewal = client.renew_lease(id, follower, &services.leader_connections);
            match while_led_by(leader, node, renewal).await {
                Some(Ok(ttl)) => return Ok(ttl),
                Some(Err(client::Error::Lease(LeaseError::NotFound))) => return Ok(0),
                Some(Err(error)) => {
                    tracing::debug!(%error, "could not renew a lease at the leader");
                }
                None => {}
            }
        }
        if let Leadership::Confirmed = confirm_leadership(node).await? {
            match renew(&services, id).await {
                Ok(ttl) => return Ok(ttl),
                Err(KeepAliveError::NotFound(_)) => return Ok(0),
                Err(KeepAliveError::Expired(_) | KeepAliveError::NotPrimary) => {}
            }
        }
        // Without a quorum there is no leader to wait for.
        if node.leader().is_none() && !node.has_quorum() {
            return Err(RpcError::NoLeader);
        }
        tokio::time::sleep(FORWARD_PAUSE).await;
    }
    Err(if node.leader().is_none() { RpcError::NoLeader } else { RpcError::Timeout })
}

/// Waits for a call to the leader, which may stand still, until there is another one or none.
async fn while_led_by<T>(
    leader: Option<u64>,
    node: &NodeHandle,
    call: impl Future<Output = T>,
) -> Option<T> {
    let mut call = std::pin::pin!(call);
    loop {
        tokio::select! {
            biased;
            answer = &mut call => return Some(answer),
            () = tokio::time::sleep(FORWARD_PAUSE) => {}
        }
        if node.leader() != leader {
            return None;
        }
    }
}

/// Passes the read barrier, if this member leads. One that has lost its quorum cannot pass it, and steps down after an
/// election timeout.
///
/// # Errors
/// [`RpcError::NoLeader`] as soon as the quorum is gone for good.
async fn confirm_leadership(node: &NodeHandle) -> Result<Leadership, RpcError> {
    let mut barrier = std::pin::pin!(node.read_barrier());
    let mut checks_without_quorum = 0;
    while node.is_leader() {
        tokio::select! {
            biased;
            passed = &mut barrier => return passed.map(|()| Leadership::Confirmed),
            () = tokio::time::sleep(FORWARD_PAUSE) => {}
        }
        checks_without_quorum = if node.has_quorum() { 0 } else { checks_without_quorum + 1 };
        if checks_without_quorum == QUORUM_CHECKS {
            return Err(RpcError::NoLeader);
        }
    }
    Ok(Leadership::Unknown)
}

pub(super) async fn leases(services: &Services, metadata: &Metadata) -> Result<Answer, RpcError> {
    guard::require_authenticated(services, metadata).await?;
    services.node.read_barrier().await?;
    let caller = guard::authorize(services, metadata, Action::ReadAllLeases).await?;
    let leases =
        services.reader.lessor().leases().into_iter().map(|id| pb::LeaseStatus { id }).collect();
    let header = HeaderKind::Full { revision: services.reader.revision() };
    guard::check_auth_revision(services, caller.as_ref())?;
    Ok(Answer::message(header, &pb::LeaseLeasesResponse { header: None, leases }))
}

/// Pause between attempts to reach the leader.
const FORWARD_PAUSE: Duration = Duration::from_millis(50);
/// A leader counts as without quorum after so many checks, with that pause between them: connections may break for a moment.
const QUORUM_CHECKS: u32 = 5;
/// Pause between checks whether an expired lease is revoked.
const REVOKE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The keep-alive stream: one response per request, in order.
///
/// Before it renews a lease, the leader must be sure that it still leads and has applied all revokes of earlier
/// leaders. The read barrier ensures both, at no cost for a single voter. The renewal itself is a short access to
/// shared memory, which the connection's poll does directly. A response may also wait for the revoke of an expired
/// lease, and for the log entry that clears a checkpoint.
pub(super) struct KeepAlive {
    services: Arc<Services>,
    credentials: Credentials,
    requests: Requests,
    waiting: Option<Waiting>,
    end: End,
}

/// How the stream ends after its last response.
enum End {
    /// The stream is open.
    Open,
    Ok,
    Error(RpcError),
}

/// A `LeaseKeepAliveResponse`. Its header is encoded already, which is faster with the ids of cluster and member at hand.
struct Response {
    header: Vec<u8>,
    id: i64,
    ttl: i64,
}

impl Response {
    fn push(&self, output: &mut BytesMut) {
        let rest = pb::LeaseKeepAliveResponse { header: None, id: self.id, ttl: self.ttl };
        let len = self.header.len() + rest.encoded_len();
        output.reserve(FRAME_PREFIX_BYTES + len);
        output.extend_from_slice(&frame_prefix(len));
        output.extend_from_slice(&self.header);
        rest.encode(output).expect("the buffer grows as needed");
    }
}

/// The current response and what it waits for.
struct Waiting {
    response: Response,
    step: Step,
}

enum Step {
    Authorize(Pin<Box<dyn Future<Output = Result<Leadership, RpcError>> + Send>>),
    /// The read barrier of the leader.
    Barrier(Pin<Box<dyn Future<Output = Result<Leadership, RpcError>> + Send>>),
    /// The lease has expired or the leadership changes: try again after this pause.
    Retry(Pin<Box<tokio::time::Sleep>>),
    /// See [`propose_checkpoint_clear`].
    ClearCheckpoint(Pending),
    /// This member is a follower: the leader renews the lease.
    Forward(Pin<Box<dyn Future<Output = Result<i64, RpcError>> + Send>>),
}

impl KeepAlive {
    pub(super) fn open(services: &Arc<Services>, metadata: &Metadata, requests: Requests) -> Self {
        KeepAlive {
            services: services.clone(),
            credentials: metadata.credentials(),
            requests,
            waiting: None,
            end: End::Open,
        }
    }

    /// Starts a renewal, with its authorization if authentication is on.
    fn start(
        &self,
        response: Response,
        output: &mut BytesMut,
    ) -> Result<Option<Waiting>, RpcError> {
        if !self.services.reader.auth_is_enabled() {
            return self.begin(response, output);
        }
        let authorized =
            authorize_renewal(self.services.clone(), self.credentials.clone(), response.id);
        Ok(Some(Waiting { response, step: Step::Authorize(Box::pin(authorized)) }))
    }

    /// Renews the lease of `response`, or asks the leader to. Writes the response, or returns what it waits for.
    fn begin(
        &self,
        response: Response,
        output: &mut BytesMut,
    ) -> Result<Option<Waiting>, RpcError> {
        let node = &self.services.node;
        if !node.is_leader() {
            let step = Step::Forward(Box::pin(renew_at_leader(self.services.clone(), response.id)));
            return Ok(Some(Waiting { response, step }));
        }
        if node.is_linearizable() {
            return self.renew(response, output);
        }
        let node = node.clone();
        let step = Step::Barrier(Box::pin(async move { confirm_leadership(&node).await }));
        Ok(Some(Waiting { response, step }))
    }

    fn renew(
        &self,
        mut response: Response,
        output: &mut BytesMut,
    ) -> Result<Option<Waiting>, RpcError> {
        retcd_failpoints::hit("beforeCheckpointInLeaseRenew");
        let renewed =
            self.services.reader.lessor().keep_alive(response.id, self.services.node.now());
        match renewed {
            Ok(renewed) => {
                response.ttl = renewed.ttl_secs;
                if renewed.needs_checkpoint_clear {
                    let pending = propose_checkpoint_clear(&self.services, response.id)?;
                    return Ok(Some(Waiting { response, step: Step::ClearCheckpoint(pending) }));
                }
                self.services.node.metrics().lease_renewed_total.increment();
            }
            Err(KeepAliveError::NotFound(_)) => response.ttl = 0,
            Err(KeepAliveError::Expired(_)) => {
                let step = Step::Retry(Box::pin(tokio::time::sleep(REVOKE_POLL_INTERVAL)));
                return Ok(Some(Waiting { response, step }));
            }
            // This member has just become the leader or lost the leadership: find the leader again.
            Err(KeepAliveError::NotPrimary) => {
                let step = Step::Retry(Box::pin(tokio::time::sleep(FORWARD_PAUSE)));
                return Ok(Some(Waiting { response, step }));
            }
        }
        response.push(output);
        Ok(None)
    }

    /// Continues a response that waits.
    fn resume(
        &mut self,
        mut waiting: Waiting,
        context: &mut Context<'_>,
        output: &mut BytesMut,
    ) -> Poll<Result<(), RpcError>> {
        match &mut waiting.step {
            Step::Authorize(confirmed) | Step::Barrier(confirmed) => {
                match confirmed.as_mut().poll(context) {
                    Poll::Pending => {
                        self.waiting = Some(waiting);
                        return Poll::Pending;
                    }
                    Poll::Ready(outcome) => {
                        self.waiting = match outcome? {
                            Leadership::Confirmed => self.renew(waiting.response, output)?,
                            Leadership::Unknown => self.begin(waiting.response, output)?,
                        };
                    }
                }
            }
            Step::Retry(sleep) => {
                if sleep.as_mut().poll(context).is_pending() {
                    self.waiting = Some(waiting);
                    return Poll::Pending;
                }
                self.waiting = self.begin(waiting.response, output)?;
            }
            Step::ClearCheckpoint(pending) => match Pin::new(pending).poll(context) {
                Poll::Pending => {
                    self.waiting = Some(waiting);
                    return Poll::Pending;
                }
                Poll::Ready(outcome) => {
                    outcome?;
                    // It may have been revoked meanwhile.
                    self.waiting = self.renew(waiting.response, output)?;
                }
            },
            Step::Forward(renewal) => match renewal.as_mut().poll(context) {
                Poll::Pending => {
                    self.waiting = Some(waiting);
                    return Poll::Pending;
                }
                Poll::Ready(ttl) => {
                    waiting.response.ttl = ttl?;
                    waiting.response.push(output);
                }
            },
        }
        Poll::Ready(Ok(()))
    }

    /// Reads requests and writes responses, as far as possible now. Ready when the stream ends.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        output: &mut BytesMut,
    ) -> Poll<Result<(), RpcError>> {
        loop {
            if let Some(waiting) = self.waiting.take() {
                std::task::ready!(self.resume(waiting, context, output))?;
                continue;
            }
            let Some(message) = std::task::ready!(self.requests.poll_next(context)) else {
                return Poll::Ready(Ok(()));
            };
            let request: pb::LeaseKeepAliveRequest = decode(message?)?;
            // As in etcd, the header has the revision before the renewal.
            let header = HeaderKind::Full { revision: self.services.reader.revision() };
            let header = self.services.encode_header(header);
            self.waiting = self.start(Response { header, id: request.id, ttl: 0 }, output)?;
        }
    }
}

/// Whether this member is known to be the leader.
enum Leadership {
    /// It has just passed the read barrier as the leader.
    Confirmed,
    Unknown,
}

/// Checks that the client may renew the lease, which requires write permission for all its keys.
async fn authorize_renewal(
    services: Arc<Services>,
    credentials: Credentials,
    id: i64,
) -> Result<Leadership, RpcError> {
    let caller = guard::authenticate_with(&services, &credentials).await?;
    guard::check_authenticated(&services, caller.as_ref())?;
    let leadership = confirm_leadership(&services.node).await?;
    if matches!(leadership, Leadership::Unknown) {
        // A follower may not know yet which keys the lease has.
        services.node.read_barrier().await?;
    }
    let permitted = services.reader.permit(caller.as_ref(), Action::ChangeLease(id));
    permitted.map_err(|rejection| RpcError::from(&rejection))?;
    Ok(leadership)
}

impl MessageStream for KeepAlive {
    fn poll_messages(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        let mut output = BytesMut::new();
        if matches!(self.end, End::Open)
            && let Poll::Ready(result) = self.poll(context, &mut output)
        {
            self.end = result.map_or_else(End::Error, |()| End::Ok);
        }
        if !output.is_empty() {
            return Poll::Ready(Some(Ok(output.freeze())));
        }
        match mem::replace(&mut self.end, End::Ok) {
            End::Open => {
                self.end = End::Open;
                Poll::Pending
            }
            End::Ok => Poll::Ready(None),
            End::Error(error) => Poll::Ready(Some(Err(error))),
        }
    }
}
