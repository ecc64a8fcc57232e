//! [`Forwarder`]: forwards a follower's lease requests to the leader.
//!
//! Renewals of all streams collect in one queue. A few tasks each send what is in the queue as one request, so the number of round trips
//! does not depend on the number of leases or clients. They are tasks, and not part of a stream, because a stream whose client
//! does not read is not polled.
//!
//! An etcd leader takes one lease per request. It also renews without a quorum, and before it has
//! applied a revocation. So a read index is requested concurrently, and a renewal counts only if
//! the lease exists as of that index.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{StreamExt, stream};
use http::StatusCode;
use parking_lot::Mutex;
use retcd_api::etcdserverpb as pb;
use retcd_net::descriptors;
use retcd_peer::client;
use retcd_peer::{Ids, MemberClient};
use retcd_ports::connection_limit::forwards_max;
use retcd_replica::{LeaseState, Replica};
use tokio::sync::{Semaphore, oneshot};

use crate::node::mailbox::ReplyTo;
use crate::node::{LocalMember, Status};
use crate::services::Services;

/// The maximum number of renewal requests in flight. With more than one, a renewal is rarely queued for a whole round trip.
const SENDERS_MAX: usize = 4;
/// A request takes no further batch once it has this many leases: the leader needs about a millisecond for them.
const REQUEST_LEASES: usize = 8192;
/// Connections to a leader that takes one lease per request.
const CONNECTIONS_MAX: usize = 256;

pub(in crate::services) struct Forwarder {
    /// Bounded by each stream's limit on unanswered requests.
    queue: Mutex<Queue>,
    /// The last term whose leader took only one lease per request.
    single_lease_term: AtomicU64,
    /// A permit for each request about a single lease.
    permits: Semaphore,
}

#[derive(Default)]
struct Queue {
    batches: VecDeque<Batch>,
    senders: usize,
}

struct Batch {
    leases: Vec<i64>,
    /// Dropped if no leader has answered.
    ttls: oneshot::Sender<Vec<i64>>,
}

impl Forwarder {
    pub(in crate::services) fn new() -> Self {
        Forwarder {
            queue: Mutex::default(),
            single_lease_term: AtomicU64::new(0),
            permits: Semaphore::new(forwards_max(descriptors::limit()).min(CONNECTIONS_MAX)),
        }
    }

    /// Dequeues the batches for the next request. After `None` the sender task is no longer counted, and must exit.
    fn take(&self) -> Option<Vec<Batch>> {
        let mut queue = self.queue.lock();
        let (mut taken, mut count) = (Vec::new(), 0);
        while count < REQUEST_LEASES
            && let Some(batch) = queue.batches.pop_front()
        {
            if !batch.ttls.is_closed() {
                count += batch.leases.len();
                taken.push(batch);
            }
        }
        queue.senders -= usize::from(taken.is_empty());
        Some(taken).filter(|taken| !taken.is_empty())
    }
}

/// Forwards the renewals once. Returns the TTL of each lease, 0 if it was not renewed. `None` if no leader has answered.
pub(super) async fn renew(services: &Arc<Services>, leases: &[i64]) -> Option<Vec<i64>> {
    let (sender, ttls) = oneshot::channel();
    {
        let mut queue = services.forwarder.queue.lock();
        queue.batches.push_back(Batch { leases: leases.to_vec(), ttls: sender });
        if queue.senders < SENDERS_MAX {
            queue.senders += 1;
            tokio::spawn(services.node.failures.critical(send_queued(services.clone())));
        }
    }
    ttls.await.ok()
}

/// One attempt to get the remaining time of a lease from the leader.
pub(super) async fn time_to_live(
    services: &Services,
    request: &pb::LeaseTimeToLiveRequest,
) -> Option<pb::LeaseTimeToLiveResponse> {
    let Services { node, forwarder, .. } = services;
    let ask = async {
        let permit = tokio::time::timeout(node.local.peer_timeout(), forwarder.permits.acquire());
        let _permit = permit.await.ok()?;
        let leader = node.membership.leader_client();
        let answer = leader.ask(services.config.request_timeout(), |client| {
            client.lease_time_to_live(request.id, request.keys)
        });
        let log = |error: &_| tracing::debug!(%error, "could not ask the leader about a lease");
        answer.await.inspect_err(log).ok()
    };
    under_same_leader(&node.local, &node.status, &node.replica, ask).await
}

async fn send_queued(services: Arc<Services>) {
    while let Some(batches) = services.forwarder.take() {
        let leases: Vec<i64> = batches.iter().flat_map(|batch| &batch.leases).copied().collect();
        let Some(ttls) = under_same_leader(
            &services.node.local,
            &services.node.status,
            &services.node.replica,
            send(&services, &leases),
        )
        .await
        else {
            continue;
        };
        let mut ttls = ttls.into_iter();
        for batch in batches {
            // The stream may have ended.
            let _ = batch.ttls.send(ttls.by_ref().take(batch.leases.len()).collect());
        }
    }
}

async fn send(services: &Services, leases: &[i64]) -> Option<Vec<i64>> {
    let Services { node, forwarder, .. } = services;
    let ids = Ids { cluster: node.local.cluster_id(), member: node.local.member_id() };
    let term = node.replica.raft().term();
    let leader = node.membership.leader_client();
    if leader.urls().is_empty() {
        return None;
    }
    if forwarder.single_lease_term.load(Ordering::Relaxed) != term {
        let answer = leader.ask(node.local.peer_timeout(), |client| {
            let credential = node.membership.network().credential(client.url);
            client.renew_leases(ids, term, leases, credential)
        });
        match answer.await {
            Ok(Some(ttls)) => return Some(ttls),
            Ok(None) => forwarder.single_lease_term.store(term, Ordering::Relaxed),
            // The leader has not connected to this member yet.
            Err(client::Error::Status { status: StatusCode::UNAUTHORIZED, .. }) => {}
            Err(error) => {
                tracing::debug!(%error, "could not renew leases at the leader");
                return None;
            }
        }
    }
    Box::pin(send_singly(services, &leader, leases)).await
}

async fn send_singly(
    services: &Services,
    leader: &MemberClient,
    leases: &[i64],
) -> Option<Vec<i64>> {
    let Services { node, forwarder, .. } = services;
    let renew_one = async |position: usize| {
        let _permit = forwarder.permits.acquire().await;
        let answer =
            leader.ask(node.local.peer_timeout(), |client| client.renew_lease(leases[position]));
        let log = |error: &_| tracing::debug!(%error, "could not renew a lease at the leader");
        (position, answer.await.inspect_err(log).map_or(0, |ttl| ttl.max(0)))
    };
    let renewals = stream::iter(0..leases.len()).map(renew_one);
    let renewals = renewals.buffer_unordered(CONNECTIONS_MAX).collect::<Vec<_>>();
    let (confirmation, renewed) = tokio::join!(node.renewals.confirm(), renewals);
    let confirmation = confirmation.ok()?;
    let mut attempts = super::Attempts::new(services);
    let mut states = node.replica.lease_states(confirmation, leases);
    // Wait for the entries up to the read index. Keep the same index: a fresh one could be ahead of this member every time.
    while states.iter().all(|state| *state == LeaseState::Undecided) {
        attempts.pause().await.ok()?;
        states = node.replica.lease_states(confirmation, leases);
    }
    let mut ttls = vec![0; leases.len()];
    for (position, ttl) in renewed {
        if states[position] == LeaseState::Exists {
            ttls[position] = ttl;
        }
    }
    Some(ttls)
}

/// Awaits a call to the leader, which may hang. Returns `None` if the leader or the term changes before the call completes.
async fn under_same_leader<T>(
    local: &LocalMember,
    status: &Status,
    replica: &Replica<ReplyTo>,
    call: impl Future<Output = Option<T>>,
) -> Option<T> {
    let (leader, term) = (status.leader()?, replica.raft().term());
    let mut call = pin!(call);
    loop {
        let result = tokio::time::timeout(local.poll_interval(), &mut call).await;
        if status.leader() != Some(leader) || replica.raft().term() != term {
            return None;
        }
        if let Ok(result) = result {
            return result;
        }
    }
}
