//! The election service: the first key of a [lock queue](retcd_lock_queue) leads, with a value that the leader may change.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request as Op;
use retcd_api::etcdserverpb::watch_create_request::FilterType;
use retcd_api::mvccpb::KeyValue;
use retcd_api::mvccpb::event::EventType;
use retcd_api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ResignRequest,
};
use retcd_http_server::grpc::{MessageStream, Metadata, push_message};
use retcd_lock_queue::{Held, LockQueue, if_created_at, own_message, removal};
use retcd_state_machine::auth::Action;

use super::Services;
use super::kv::{self, encoded, read_action};
use super::lock_queue::{self, lease_or_new, without_code};
use super::watch::Subscription;
use crate::calls::metering::{Throttle, admit_read};
use crate::calls::{Answer, HeaderKind, StreamAccess, decode, guard};

/// Enters the queue and waits until no older key is left. A candidate that was queued already, with
/// the same lease, keeps its place, with the new value.
pub(super) async fn campaign(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: CampaignRequest = decode(message)?;
    let lease = lease_or_new(services, metadata, request.lease).await.map_err(without_code)?;
    let held = lock_queue::acquire(services, metadata, &request.name, lease, request.value).await;
    // etcd reports success to a candidate whose key was deleted; it does not lead, and its next proclamation would fail
    // with this error.
    let Held { key, create_revision, .. } =
        held.and_then(|held| held.ok_or(RpcError::ElectionNotLeader)).map_err(without_code)?;
    let leader = LeaderKey { name: request.name, key, rev: create_revision, lease };
    let response = CampaignResponse { header: None, leader: Some(leader) };
    // As in etcd, the revision at which the candidate began to wait.
    Ok(Answer::message(HeaderKind::Full { revision: create_revision }, &response))
}

pub(super) async fn proclaim(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: ProclaimRequest = decode(message)?;
    let leader = request.leader.ok_or(RpcError::LeaderFieldMissing)?;
    // A missing key has create revision 0, so the comparison would succeed and the put would create the key.
    if leader.rev <= 0 {
        return Err(without_code(RpcError::ElectionNotLeader));
    }
    let proclaimed = async {
        let lease = lease_or_new(services, metadata, leader.lease).await?;
        set_value(services, metadata, &leader.key, leader.rev, lease, request.value).await
    };
    proclaimed.await.map_err(without_code)
}

/// Changes the value of a queued key, if it still has this create revision.
async fn set_value(
    services: &Services,
    metadata: &Metadata,
    key: &Bytes,
    create_revision: i64,
    lease: i64,
    value: Bytes,
) -> Result<Answer, RpcError> {
    let put = pb::PutRequest { key: key.clone(), value, lease, ..Default::default() };
    let request = if_created_at(key, create_revision, Op::RequestPut(put));
    let answer = kv::txn(services, metadata, encoded(&request)).await?;
    if !own_message::<pb::TxnResponse>(&answer.body).succeeded {
        return Err(RpcError::ElectionNotLeader);
    }
    Ok(Answer { body: Bytes::new(), ..answer })
}

/// Deletes the leader key. Succeeds if the key is already deleted.
pub(super) async fn resign(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: ResignRequest = decode(message)?;
    let leader = request.leader.ok_or(RpcError::LeaderFieldMissing)?;
    let removal = removal(&leader.key, leader.rev);
    let checked = retcd_state_machine::check::txn(&removal, services.config.max_txn_ops);
    checked.map_err(|rejection| without_code(RpcError::from(&rejection)))?;
    kv::release(services, metadata, Action::Txn(&removal), crate::node::Request::Txn, &removal)
        .await
        .map_err(without_code)
}

pub(super) async fn leader(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: LeaderRequest = decode(message)?;
    services.node.reads.read_barrier().await.map_err(without_code)?;
    let queue = LockQueue::new(&request.name);
    let (_, meters) = admit_read(&services.calls, metadata, read_action(&queue.first()))
        .await
        .map_err(without_code)?;
    let (revision, leader) = first(services, &queue).map_err(without_code)?;
    let kv = Some(leader.ok_or(RpcError::ElectionNoLeader)?);
    let response = LeaderResponse { header: None, kv };
    Ok(meters.counted(&services.calls, Answer::message(HeaderKind::Full { revision }, &response)))
}

/// Reads the current leader's key from this member. Also returns the revision of the read.
fn first(services: &Services, queue: &LockQueue) -> Result<(i64, Option<KeyValue>), RpcError> {
    let response = services
        .reader
        .range(&queue.first())
        .map_err(|error| services.node.failures.read_error(error))?;
    let found: pb::RangeResponse = own_message(&response.body);
    Ok((response.revision, found.kvs.into_iter().next()))
}

/// The response stream of `Observe`: each leader, and each value that it proclaims.
///
/// Reads the leader's key and watches it; when it is deleted, reads again. Without a leader it watches for the first
/// key in the queue. A leader that is replaced between two reads may be skipped. Revisions only increase, and nothing
/// is sent twice.
pub(super) struct Observe {
    services: Arc<Services>,
    queue: LockQueue,
    /// Key and mod revision of the last response, to send none twice. Revisions alone do not show a new leader: its key
    /// is often older than the last proclamation of its predecessor.
    last_sent: Option<(Bytes, i64)>,
    state: State,
    /// The author whose throughput limits may delay `output`.
    author: Vec<u8>,
    access: Option<StreamAccess>,
    throttle: Throttle,
    output: BytesMut,
}

enum State {
    /// Waits for the read barrier and for authorization.
    Waiting(BoxFuture<'static, Result<(Vec<u8>, StreamAccess), RpcError>>),
    /// Reads the current leader.
    Reading,
    Watching {
        events: Subscription,
        has_leader: bool,
    },
    Failed(RpcError),
    Done,
}

/// Authorizes the stream at its start. Returns its author, and the access to check later.
async fn authorize_observe(
    services: Arc<Services>,
    metadata: Metadata,
    first: pb::RangeRequest,
) -> Result<(Vec<u8>, StreamAccess), RpcError> {
    services.node.reads.read_barrier().await?;
    let (caller, access) =
        StreamAccess::authorize(&services.calls, &metadata.credentials(), read_action(&first))
            .await?;
    Ok((guard::author(metadata.origin.as_deref(), caller.as_ref()).name.to_vec(), access))
}

impl Observe {
    pub(super) fn open(
        services: &Arc<Services>,
        metadata: &Metadata,
        message: Bytes,
    ) -> Result<Self, RpcError> {
        let request: LeaderRequest = decode(message)?;
        let queue = LockQueue::new(&request.name);
        let authorized =
            Box::pin(authorize_observe(services.clone(), metadata.clone(), queue.first()));
        let services = services.clone();
        Ok(Observe {
            services,
            queue,
            last_sent: None,
            state: State::Waiting(authorized),
            author: Vec::new(),
            access: None,
            throttle: Throttle::default(),
            output: BytesMut::new(),
        })
    }

    /// Advances the state by one step. Ready with `Ok` when it may be called again.
    fn step(
        &mut self,
        context: &mut Context<'_>,
        output: &mut BytesMut,
    ) -> Poll<Result<(), RpcError>> {
        match &mut self.state {
            State::Waiting(authorized) => {
                let (author, access) = ready!(authorized.as_mut().poll(context))?;
                (self.author, self.access) = (author, Some(access));
                self.state = State::Reading;
            }
            State::Reading => self.read_leader(output)?,
            State::Watching { events, has_leader } => {
                let response = ready!(events.poll_next(context))?;
                let has_leader = *has_leader;
                self.handle_events(response, has_leader, output);
            }
            State::Failed(_) | State::Done => return Poll::Pending,
        }
        Poll::Ready(Ok(()))
    }

    fn read_leader(&mut self, output: &mut BytesMut) -> Result<(), RpcError> {
        let (revision, leader) = first(&self.services, &self.queue)?;
        match leader {
            Some(leader) => {
                let key = leader.key.clone();
                // After the watch was cancelled by a compaction, the leader may be unchanged.
                if self.last_sent != Some((key.clone(), leader.mod_revision)) {
                    self.send(revision, leader, output);
                }
                self.watch_leader(key, revision + 1);
            }
            None => self.watch_queue(revision + 1),
        }
        Ok(())
    }

    /// Handles events of the leader's key, or of the queue while there is no leader.
    fn handle_events(
        &mut self,
        response: pb::WatchResponse,
        has_leader: bool,
        output: &mut BytesMut,
    ) {
        if response.canceled {
            self.state = State::Reading;
            return;
        }
        for event in response.events {
            let is_put = event.r#type() == EventType::Put;
            let Some(kv) = event.kv else { continue };
            if !is_put {
                self.state = State::Reading;
                return;
            }
            let (key, revision) = (kv.key.clone(), kv.mod_revision);
            self.send(revision, kv, output);
            if !has_leader {
                self.watch_leader(key, revision + 1);
                return;
            }
        }
    }

    fn watch_leader(&mut self, key: Bytes, start_revision: i64) {
        let watcher = pb::WatchCreateRequest { key, start_revision, ..Default::default() };
        self.state = State::Watching { events: Subscription::open([watcher]), has_leader: true };
    }

    fn watch_queue(&mut self, start_revision: i64) {
        let watcher = pb::WatchCreateRequest {
            key: self.queue.prefix().clone(),
            range_end: self.queue.end(),
            start_revision,
            filters: vec![FilterType::Nodelete.into()],
            ..Default::default()
        };
        self.state = State::Watching { events: Subscription::open([watcher]), has_leader: false };
    }

    fn send(&mut self, revision: i64, leader: KeyValue, output: &mut BytesMut) {
        self.last_sent = Some((leader.key.clone(), leader.mod_revision));
        let header = self.services.header_message(revision);
        let response = LeaderResponse { header: Some(header), kv: Some(leader) };
        push_message(output, &response);
    }
}

impl MessageStream for Observe {
    fn poll_messages(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        let mut output = std::mem::take(&mut self.output);
        // Returns after each step with output, so that a slow client buffers no more than that.
        while output.is_empty() {
            match std::mem::replace(&mut self.state, State::Done) {
                State::Failed(error) => return Poll::Ready(Some(Err(without_code(error)))),
                State::Done => return Poll::Ready(None),
                state => self.state = state,
            }
            match self.step(context, &mut output) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => self.state = State::Failed(error),
                Poll::Pending => break,
            }
        }
        if let Some(access) = &mut self.access
            && let Err(error) =
                access.check(&self.services.calls, [read_action(&self.queue.first())])
        {
            (self.state, self.access) = (State::Done, None);
            return Poll::Ready(Some(Err(without_code(error))));
        }
        if output.is_empty() {
            return Poll::Pending;
        }
        let subject = (&*self.author, &**self.queue.prefix());
        if self
            .throttle
            .poll_send(context, &self.services.calls, subject, output.len())
            .is_pending()
        {
            self.output = output;
            return Poll::Pending;
        }
        Poll::Ready(Some(Ok(output.freeze())))
    }
}
