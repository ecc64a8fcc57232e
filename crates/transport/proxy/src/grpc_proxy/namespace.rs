//! `--namespace`: refuses the calls that the proxy cannot confine to it.
//!
//! The client library prefixes keys and watches. The queues of the lock and election services stay
//! outside of the namespace, so that clients of etcd's proxy wait in the same ones. Those calls
//! reach only queued keys, which are named after their lease.

use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb as pb;
use retcd_api::v3electionpb::{CampaignRequest, LeaderResponse, ProclaimRequest, ResignRequest};
use retcd_api::v3lockpb::{LockRequest, UnlockRequest};
use retcd_client::Client;
use retcd_http_server::grpc::{MessageReader, MessageStream, push_message};
use retcd_routes::Rpc;

use super::keys::{decode, forward};

/// Refuses a method that shows or changes more than the namespace. Unlisted methods are refused.
pub(super) fn check_method(rpc: Rpc, message: &Bytes) -> Result<(), RpcError> {
    let is_confined = match rpc {
        Rpc::Range | Rpc::Put | Rpc::DeleteRange | Rpc::Txn |
        Rpc::LeaseGrant | Rpc::LeaseRevoke | Rpc::LeaseTimeToLive |
        Rpc::Lock | Rpc::Unlock | Rpc::Campaign | Rpc::Proclaim | Rpc::Resign |
        Rpc::Leader | Rpc::Observe |
        // Clients need these to connect.
        Rpc::Authenticate | Rpc::AuthStatus | Rpc::MemberList | Rpc::Status |
        Rpc::HealthCheck | Rpc::HealthList | Rpc::HealthWatch => true,
        Rpc::Alarm => decode::<pb::AlarmRequest>(message)?.action == pb::alarm_request::AlarmAction::Get as i32,
        _ => false,
    };
    if is_confined {
        return Ok(());
    }
    // After `Unimplemented`, etcdctl uses ranges instead of the inspection service, as with etcd.
    let text = format!(
        "{} is not supported by the gRPC proxy with a namespace; call a member",
        rpc.method()
    );
    Err(RpcError::other(Code::Unimplemented, text))
}

/// Refuses a request that would change or delete a key outside of the namespace.
pub(super) async fn check_request(
    client: &Client,
    namespace: &str,
    rpc: Rpc,
    message: &Bytes,
) -> Result<(), RpcError> {
    let queued = |name: Bytes, lease| match lease {
        // The member grants a lease with a new ID.
        0 => Bytes::new(),
        lease => [&name[..], queue_suffix(lease).as_bytes()].concat().into(),
    };
    let key = match rpc {
        // The caller chooses the lease ID, so its queued key could replace an ordinary one.
        Rpc::Lock => decode::<LockRequest>(message).map(|it| queued(it.name, it.lease))?,
        Rpc::Campaign => decode::<CampaignRequest>(message).map(|it| queued(it.name, it.lease))?,
        Rpc::Unlock => decode::<UnlockRequest>(message)?.key,
        Rpc::Resign => decode::<ResignRequest>(message)?.leader.unwrap_or_default().key,
        Rpc::Proclaim => decode::<ProclaimRequest>(message)?.leader.unwrap_or_default().key,
        Rpc::LeaseRevoke => {
            let id = decode::<pb::LeaseRevokeRequest>(message)?.id;
            let request = pb::LeaseTimeToLiveRequest { id, keys: true }.encode_to_vec().into();
            let lease = forward(client, Rpc::LeaseTimeToLive, &request).await?;
            let keys = decode::<pb::LeaseTimeToLiveResponse>(&lease)?.keys;
            let mut outside = keys.iter().filter(|key| !key.starts_with(namespace.as_bytes()));
            return outside.try_for_each(|key| check_queued(key, id));
        }
        _ => return Ok(()),
    };
    if key.is_empty() {
        return Ok(());
    }
    let request = pb::RangeRequest { key, ..Default::default() }.encode_to_vec().into();
    let found: pb::RangeResponse = decode(&forward(client, Rpc::Range, &request).await?)?;
    found.kvs.iter().try_for_each(|kv| check_queued(&kv.key, kv.lease))
}

/// Refuses to show an ordinary key as the leader of an election.
pub(super) fn check_leader(response: &Bytes) -> Result<LeaderResponse, RpcError> {
    let response: LeaderResponse = decode(response)?;
    response.kv.iter().try_for_each(|kv| check_queued(&kv.key, kv.lease))?;
    Ok(response)
}

fn check_queued(key: &[u8], lease: i64) -> Result<(), RpcError> {
    if lease != 0 && key.ends_with(queue_suffix(lease).as_bytes()) {
        return Ok(());
    }
    let text = "the request concerns a key outside of the gRPC proxy's namespace";
    Err(RpcError::other(Code::PermissionDenied, text))
}

/// The end of a queued key: its lease, as Go's `%x` prints it.
fn queue_suffix(lease: i64) -> String {
    format!("/{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs())
}

/// The responses of `Observe`, each checked by [`check_leader`].
pub(super) struct Leaders {
    upstream: Box<dyn MessageStream>,
    frames: MessageReader,
}

impl Leaders {
    pub(super) fn new(upstream: Box<dyn MessageStream>) -> Self {
        Leaders { upstream, frames: MessageReader::new(usize::MAX, false) }
    }
}

impl MessageStream for Leaders {
    fn poll_messages(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        loop {
            if let Some(message) = self.frames.next_message()? {
                let mut frame = BytesMut::new();
                push_message(&mut frame, &check_leader(&message)?);
                return Poll::Ready(Some(Ok(frame.freeze())));
            }
            let Some(piece) = ready!(self.upstream.poll_messages(context)) else {
                return Poll::Ready(None);
            };
            self.frames.push(piece?);
        }
    }
}
