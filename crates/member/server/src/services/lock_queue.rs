//! What the lock and election services have in common: their calls wait in the [lock queue](retcd_lock_queue).
//!
//! A waiting call costs only an entry in the watch hub of its thread.

use std::future::poll_fn;

use bytes::Bytes;
use prost::Message;
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb as pb;
use retcd_http_server::grpc::Metadata;
use retcd_lock_queue::{Held, LockQueue, Member, own_message};
use retcd_state_machine::auth::{Action, Identity};
use retcd_state_machine::limits::{Call, Exceeded};
use retcd_state_machine::{Response, check};

use super::kv::encoded;
use super::watch::Subscription;
use super::{Services, lease};
use crate::calls::metering::{self, Demand};
use crate::calls::mixed_cluster;
use crate::calls::{StreamAccess, growth, guard};
use crate::node::Request;
use crate::node::mailbox::Pending;

/// The TTL of the lease that the server grants for a call without one. It is not renewed.
const SESSION_TTL_SECS: i64 = 60;

/// Gives the error of a lock or election call the code `Unknown`, as in etcd, where these services are clients of their own
/// server and lose its status codes. The error for an exceeded limit keeps its code.
pub(super) fn without_code(error: RpcError) -> RpcError {
    match error {
        limited if limited.message().starts_with(Exceeded::BEGINNING) => limited,
        RpcError::Other(_, text) => RpcError::Other(Code::Unknown, text),
        known => RpcError::other(Code::Unknown, known.message().to_owned()),
    }
}

/// The lease of a call, or a new one if it is 0.
pub(super) async fn lease_or_new(
    services: &Services,
    metadata: &Metadata,
    lease: i64,
) -> Result<i64, RpcError> {
    if lease != 0 {
        return Ok(lease);
    }
    let request = pb::LeaseGrantRequest { ttl: SESSION_TTL_SECS, id: 0 };
    let answer = lease::grant(services, metadata, encoded(&request)).await?;
    Ok(own_message::<pb::LeaseGrantResponse>(&answer.body).id)
}

/// Waits for the lock or the leadership `name`: see [`retcd_lock_queue::acquire`].
pub(super) async fn acquire(
    services: &Services,
    metadata: &Metadata,
    name: &[u8],
    lease: i64,
    value: Bytes,
) -> Result<Option<Held>, RpcError> {
    let member = LocalMember { services, metadata };
    retcd_lock_queue::acquire(&member, LockQueue::new(name), lease, value).await
}

/// The lock queue's access to this member, with the credentials of one call.
struct LocalMember<'a> {
    services: &'a Services,
    metadata: &'a Metadata,
}

impl Member for LocalMember<'_> {
    type Pending = Pending;

    async fn propose(
        &self,
        request: &pb::TxnRequest,
    ) -> Result<(Pending, Option<Identity>), RpcError> {
        guard::check_quota(&self.services.calls, check::charge::txn(request)).await?;
        growth::check_txn(&self.services.calls, request).await?;
        let caller = guard::authenticate(&self.services.calls, self.metadata).await?;
        mixed_cluster::check(&self.services.calls, caller.as_ref(), Action::Txn(request)).await?;
        let call = Call::Write(request.encoded_len() as u64);
        let demand = Demand::new(self.metadata, caller.as_ref(), Some(Action::Txn(request)), call);
        metering::admit(&self.services.calls, demand).await?;
        let pending = self.services.node.proposer.propose_by(
            demand.author,
            Request::Txn,
            request,
            caller.as_ref(),
        )?;
        Ok((pending, caller))
    }

    /// If the member is stopping or overloaded, the request is lost.
    fn propose_detached(&self, request: &pb::TxnRequest, caller: Option<&Identity>) {
        let author = guard::author(self.metadata.origin.as_deref(), caller);
        // The key must leave the queue also if its user has lost the permission meanwhile.
        let member = self.services.reader.own_identity();
        let _ = self.services.node.proposer.propose_detached_by(author, request, member.as_ref());
    }

    fn follow_up(
        &self,
        pending: Pending,
        caller: Option<Identity>,
        next: impl FnOnce(&Response) -> Option<pb::TxnRequest> + Send + 'static,
    ) {
        // Without a runtime, the thread and the member are stopping.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let (proposer, origin) =
            (self.services.node.proposer.clone(), self.metadata.origin.clone());
        // The task needs no owner: a pending call is answered within the request timeout.
        runtime.spawn(async move {
            let Ok(response) = pending.await else { return };
            if let Some(request) = next(&response) {
                let author = guard::author(origin.as_deref(), caller.as_ref());
                let _ = proposer.propose_detached_by(author, &request, caller.as_ref());
            }
        });
    }

    async fn read_barrier(&self) -> Result<(), RpcError> {
        self.services.node.reads.read_barrier().await
    }

    async fn read(&self, request: &pb::TxnRequest) -> Result<Response, RpcError> {
        guard::authorize(&self.services.calls, self.metadata, Action::Txn(request)).await?;
        let request = request.clone();
        self.services.node.disk_reads.read(move |reader| reader.txn_read_only(&request)).await
    }

    async fn watch(&self, watchers: [pb::WatchCreateRequest; 2]) -> Result<(), RpcError> {
        let (calls, [_, own]) = (&self.services.calls, &watchers);
        let removal =
            pb::DeleteRangeRequest { key: own.key.clone(), prev_kv: true, ..Default::default() };
        let read_write = Action::DeleteRange(&removal);
        let (_, mut access) =
            StreamAccess::authorize(calls, &self.metadata.credentials(), read_write).await?;
        let mut events = Subscription::open(watchers);
        poll_fn(|context| {
            access.check(calls, [read_write])?;
            events.poll_next(context).map_ok(drop)
        })
        .await
    }
}
