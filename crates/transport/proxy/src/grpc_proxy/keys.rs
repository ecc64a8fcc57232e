//! KV calls. Calls that the proxy need not decode are forwarded unchanged.

use bytes::Bytes;
use prost::Message;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::request_op::Request;
use retcd_api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use retcd_client::{Client, Error};
use retcd_routes::Rpc;

use super::errors;
use super::own_writes::OwnWrites;
use super::read_cache::ReadCache;
use super::users::User;

/// The KV calls of one user.
pub(super) struct Keys<'a> {
    pub(super) cache: &'a ReadCache,
    pub(super) writes: &'a OwnWrites,
    pub(super) user: &'a User,
    pub(super) client: &'a Client,
    /// Whether calls go through the typed client API, which a namespace, ordering and leasing require.
    pub(super) is_typed: bool,
}

impl Keys<'_> {
    pub(super) async fn range(&self, message: Bytes) -> Result<Bytes, RpcError> {
        let request: RangeRequest = decode(&message)?;
        if !request.serializable {
            return self.read(&request, &message).await;
        }
        let read = || {
            let linearizable = async {
                encode(
                    self.client
                        .range(RangeRequest { serializable: false, ..request.clone() })
                        .await,
                )
            };
            Box::pin(self.writes.read(self.read(&request, &message), linearizable))
        };
        self.cache.get(self.user.id(), &request, message.clone(), read).await
    }

    async fn read(&self, request: &RangeRequest, message: &Bytes) -> Result<Bytes, RpcError> {
        if !self.is_typed {
            return forward(self.client, Rpc::Range, message).await;
        }
        // Bypass the leasing cache, which would not notice a revoked permission. The cluster checks each read.
        if self.user.has_token() {
            return encode(self.client.range(request.clone()).await);
        }
        let answer = match self.user.leasing().await.map_err(errors::rpc)? {
            Some(leasing) => leasing.range(request.clone()).await,
            None => self.client.range(request.clone()).await,
        };
        encode(answer)
    }

    /// A read-only transaction is retried as a read.
    pub(super) async fn txn(&self, message: Bytes) -> Result<Bytes, RpcError> {
        let mut linearizable: TxnRequest = decode(&message)?;
        if !linearize(&mut linearizable) {
            return self.write(Rpc::Txn, message).await;
        }
        let read = async |request: TxnRequest| encode(self.client.txn(request).await);
        // Only a range makes a transaction linearizable.
        if linearizable.success.is_empty() && linearizable.failure.is_empty() {
            return read(linearizable).await;
        }
        Box::pin(self.writes.read(read(decode(&message)?), read(linearizable))).await
    }

    /// Carries out a put, a deletion or a transaction.
    pub(super) async fn write(&self, rpc: Rpc, message: Bytes) -> Result<Bytes, RpcError> {
        // The guard invalidates the cache even if the outcome is unknown or the client cancels.
        let _guard = WriteGuard { cache: self.cache, rpc, message: &message };
        self.send_write(rpc, message.clone()).await.inspect(|answer| self.writes.record(answer))
    }

    async fn send_write(&self, rpc: Rpc, message: Bytes) -> Result<Bytes, RpcError> {
        if !self.is_typed {
            return forward(self.client, rpc, &message).await;
        }
        let (client, leasing) = (self.client, self.user.leasing().await.map_err(errors::rpc)?);
        match rpc {
            Rpc::Put => {
                let request: PutRequest = decode(&message)?;
                match leasing {
                    Some(leasing) => encode(leasing.put(request).await),
                    None => encode(client.put(request).await),
                }
            }
            Rpc::DeleteRange => {
                let request: DeleteRangeRequest = decode(&message)?;
                match leasing {
                    Some(leasing) => encode(leasing.delete_range(request).await),
                    None => encode(client.delete_range(request).await),
                }
            }
            _ => {
                let request: TxnRequest = decode(&message)?;
                match leasing {
                    Some(leasing) => encode(leasing.txn(request).await),
                    None => encode(client.txn(request).await),
                }
            }
        }
    }

    pub(super) async fn compact(&self, message: Bytes) -> Result<Bytes, RpcError> {
        let request: CompactionRequest = decode(&message)?;
        let answer = forward(self.client, Rpc::Compact, &message).await?;
        self.cache.compacted(request.revision);
        Ok(answer)
    }

    pub(super) async fn lease_time_to_live(&self, message: Bytes) -> Result<Bytes, RpcError> {
        if !self.is_typed {
            return forward(self.client, Rpc::LeaseTimeToLive, &message).await;
        }
        let LeaseTimeToLiveRequest { id, keys } = decode(&message)?;
        encode(self.client.lease_time_to_live(id, keys).await)
    }
}

/// Guard of an in-flight write. On drop it invalidates the cached reads that the write may affect.
struct WriteGuard<'a> {
    cache: &'a ReadCache,
    rpc: Rpc,
    message: &'a Bytes,
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        if self.cache.is_empty() {
            return;
        }
        // A request that cannot be decoded changes nothing.
        match self.rpc {
            Rpc::Put => {
                let request: PutRequest = decode(self.message).unwrap_or_default();
                self.cache.written(&request.key, b"");
            }
            Rpc::DeleteRange => {
                let request: DeleteRangeRequest = decode(self.message).unwrap_or_default();
                self.cache.written(&request.key, &request.range_end);
            }
            _ => self.forget_txn(&decode(self.message).unwrap_or_default()),
        }
    }
}

impl WriteGuard<'_> {
    fn forget_txn(&self, request: &TxnRequest) {
        for RequestOp { request } in request.success.iter().chain(&request.failure) {
            match request {
                Some(Request::RequestPut(request)) => self.cache.written(&request.key, b""),
                Some(Request::RequestDeleteRange(request)) => {
                    self.cache.written(&request.key, &request.range_end);
                }
                Some(Request::RequestTxn(request)) => self.forget_txn(request),
                Some(Request::RequestRange(_)) | None => {}
            }
        }
    }
}

/// Forwards a unary call without decoding it.
pub(super) async fn forward(client: &Client, rpc: Rpc, message: &Bytes) -> Result<Bytes, RpcError> {
    // As in the client library.
    let is_repeatable = match rpc {
        Rpc::LeaseGrant => decode::<LeaseGrantRequest>(message)?.id == 0,
        Rpc::Authenticate | Rpc::LeaseRevoke | Rpc::Resign => true,
        _ => is_read(rpc),
    };
    client.call_encoded(rpc.path(), message, is_repeatable).await.map_err(errors::rpc)
}

/// Makes the reads of a transaction linearizable. Returns false if it may also write.
fn linearize(request: &mut TxnRequest) -> bool {
    request.success.iter_mut().chain(&mut request.failure).all(|op| match &mut op.request {
        Some(Request::RequestRange(range)) => {
            range.serializable = false;
            true
        }
        Some(Request::RequestTxn(nested)) => linearize(nested),
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => false,
    })
}

/// Whether a call is read-only, and so safe to retry.
fn is_read(rpc: Rpc) -> bool {
    matches!(
        rpc,
        Rpc::Range
            | Rpc::LeaseTimeToLive
            | Rpc::LeaseLeases
            | Rpc::MemberList
            | Rpc::Status
            | Rpc::Hash
            | Rpc::HashKv
            | Rpc::AuthStatus
            | Rpc::UserGet
            | Rpc::UserList
            | Rpc::RoleGet
            | Rpc::RoleList
            | Rpc::Leader
            | Rpc::HealthCheck
            | Rpc::HealthList
            | Rpc::Children
            | Rpc::Usage
            | Rpc::History
            | Rpc::Changes
            | Rpc::Locks
            | Rpc::Search
            | Rpc::Decode
            | Rpc::Rules
    )
}

pub(super) fn decode<T: Message + Default>(message: &Bytes) -> Result<T, RpcError> {
    T::decode(message.clone()).map_err(|error| RpcError::malformed(&error))
}

fn encode(answer: Result<impl Message, Error>) -> Result<Bytes, RpcError> {
    answer.map(|answer| answer.encode_to_vec().into()).map_err(errors::rpc)
}
