//! The lock service: the first key of a [lock queue](retcd_lock_queue) holds the lock.

use bytes::Bytes;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_api::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use retcd_http_server::grpc::Metadata;
use retcd_lock_queue::Held;
use retcd_state_machine::auth::Action;
use retcd_state_machine::check;

use super::lock_queue::{self, lease_or_new, without_code};
use super::{Services, kv};
use crate::calls::{Answer, HeaderKind, decode};
use crate::node::Request;

/// Acquires the lock. Returns at once if the caller's lease holds it already.
pub(super) async fn lock(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: LockRequest = decode(message)?;
    let lease = lease_or_new(services, metadata, request.lease).await.map_err(without_code)?;
    let held = lock_queue::acquire(services, metadata, &request.name, lease, Bytes::new()).await;
    let Held { key, revision, .. } =
        held.and_then(|held| held.ok_or(RpcError::SessionExpired)).map_err(without_code)?;
    let response = LockResponse { header: None, key };
    Ok(Answer::message(HeaderKind::Full { revision }, &response))
}

/// Deletes the key of any holder: as in etcd, knowing the key is enough.
pub(super) async fn unlock(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: UnlockRequest = decode(message)?;
    let delete = pb::DeleteRangeRequest { key: request.key, ..Default::default() };
    check::delete_range(&delete).map_err(|rejection| without_code(RpcError::from(&rejection)))?;
    kv::release(services, metadata, Action::DeleteRange(&delete), Request::DeleteRange, &delete)
        .await
        .map_err(without_code)
}
