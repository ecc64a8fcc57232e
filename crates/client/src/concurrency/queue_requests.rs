//! Requests that put, watch and delete a session's key in a lock queue, and what their answers mean.
//!
//! Not for programs, and without guarantees for them: this is public only because the simulation of whole clusters runs
//! it, too, with a [`Connection`] of its own.

use std::time::Duration;

use bytes::Bytes;
use retcd_api::error::Code;
use retcd_api::etcdserverpb::compare::{CompareResult, TargetUnion};
use retcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use retcd_api::etcdserverpb::response_op::Response;
use retcd_api::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use retcd_api::mvccpb::KeyValue;

use crate::{Error, Txn, compare, prefix_end};

/// Pause before a key is put or deleted again after a lost answer.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A session's way to the cluster.
pub trait Connection {
    fn txn(&self, request: TxnRequest) -> impl Future<Output = Result<TxnResponse, Error>>;

    fn range(&self, request: RangeRequest) -> impl Future<Output = Result<RangeResponse, Error>>;

    /// Waits until `key` is deleted at `revision` or later, or until that cannot be said because it is compacted.
    fn deletion(&self, key: Bytes, revision: i64) -> impl Future<Output = Result<(), Error>>;

    fn pause(&self, duration: Duration) -> impl Future<Output = ()>;

    /// Whether the session is over.
    fn is_done(&self) -> bool;
}

/// A key in a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    pub name: Bytes,
    pub create_revision: i64,
}

/// What putting a key has found.
#[derive(Debug)]
pub struct Found {
    pub place: Place,
    /// Whether no older key is in the queue.
    pub is_first: bool,
    /// The value that the key had, if it was in the queue already.
    pub earlier_value: Option<Bytes>,
}

/// Finds the oldest key under `prefix`.
pub fn first_key(prefix: &Bytes) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix).into(),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

/// Puts the key of a lease, or finds the one that it already has in this queue.
///
/// Unlike other writes this one may be repeated when its answer was lost: it then finds the key that it has put.
pub async fn join(
    connection: &impl Connection,
    prefix: &Bytes,
    lease: i64,
    value: Bytes,
) -> Result<Found, Error> {
    loop {
        match join_once(connection, prefix, lease, value.clone()).await {
            Err(Error::ConnectionLost(_)) if !connection.is_done() => {
                connection.pause(RETRY_PAUSE).await;
            }
            answered => return answered,
        }
    }
}

async fn join_once(
    connection: &impl Connection,
    prefix: &Bytes,
    lease: i64,
    value: Bytes,
) -> Result<Found, Error> {
    let name = key_of(prefix, lease);
    let put = PutRequest { key: name.clone(), value, lease, ..Default::default() };
    let own = RangeRequest { key: name.clone(), ..Default::default() };
    let request = Txn::new()
        .when(has_create_revision(&name, 0))
        .put(put)
        .range(first_key(prefix))
        .otherwise()
        .range(own)
        .range(first_key(prefix))
        .into_request();
    let reply = connection.txn(request).await?;
    let earlier = if reply.succeeded { None } else { kv_of(&reply, 0) };
    let put_at = reply.header.as_ref().map_or(0, |header| header.revision);
    let create_revision = earlier.map_or(put_at, |kv| kv.create_revision);
    let first = kv_of(&reply, 1);
    let is_first = first.is_none_or(|kv| kv.create_revision == create_revision);
    let earlier_value = earlier.map(|kv| kv.value.clone());
    Ok(Found { place: Place { name, create_revision }, is_first, earlier_value })
}

impl Place {
    /// The condition that the key still exists.
    pub fn exists(&self) -> Compare {
        has_create_revision(&self.name, self.create_revision)
    }

    /// Waits until no older key is left under `prefix`.
    pub async fn wait_for_older_keys(
        &self,
        connection: &impl Connection,
        prefix: &Bytes,
    ) -> Result<(), Error> {
        loop {
            let newest_older = RangeRequest {
                max_create_revision: self.create_revision - 1,
                sort_order: SortOrder::Descend.into(),
                keys_only: true,
                ..first_key(prefix)
            };
            let reply = connection.range(newest_older).await?;
            let Some(older) = reply.kvs.into_iter().next() else {
                return Ok(());
            };
            let revision = reply.header.map_or(0, |header| header.revision);
            connection.deletion(older.key, revision + 1).await?;
        }
    }

    /// Whether the key still exists, as the whole cluster knows it.
    pub async fn is_queued(&self, connection: &impl Connection) -> Result<bool, Error> {
        // Not a transaction: etcd 3.5.1 crashes if one that only reads is canceled.
        let own = RangeRequest { key: self.name.clone(), keys_only: true, ..Default::default() };
        let kvs = connection.range(own).await?.kvs;
        Ok(kvs.first().is_some_and(|kv| kv.create_revision == self.create_revision))
    }

    /// Deletes the key, if it still exists.
    pub fn removal(&self) -> TxnRequest {
        Txn::new().when(self.exists()).delete_range(only(&self.name)).into_request()
    }
}

/// Leaves the queue after a [`join`] whose outcome is not known.
pub async fn leave(connection: &impl Connection, prefix: &Bytes, lease: i64) {
    let name = key_of(prefix, lease);
    // Deletes nothing, but as a write it comes after the put in the log, if the put was not lost. To delete whatever key is
    // there would take one request, which could arrive late and hit a key that was put since.
    let find = Txn::new()
        .when(has_create_revision(&name, 0))
        .delete_range(only(&name))
        .otherwise()
        .range(RangeRequest { key: name.clone(), keys_only: true, ..Default::default() })
        .into_request();
    let Ok(reply) = send_until_answered(connection, find).await else { return };
    if let Some(kv) = kv_of(&reply, 0) {
        let place = Place { name, create_revision: kv.create_revision };
        remove(connection, place.removal()).await;
    }
}

/// Sends a removal until it is answered.
pub async fn remove(connection: &impl Connection, removal: TxnRequest) {
    // Whoever may not delete the key leaves it to the end of the lease.
    let _ = send_until_answered(connection, removal).await;
}

/// Sends a transaction again after errors that may pass. It must be one that does no harm when it is carried out twice.
async fn send_until_answered(
    connection: &impl Connection,
    request: TxnRequest,
) -> Result<TxnResponse, Error> {
    loop {
        match connection.txn(request.clone()).await {
            Err(error)
                if error.may_have_happened()
                    || error.connect_failure().is_some()
                    || is_overload(&error) =>
            {
                connection.pause(RETRY_PAUSE).await;
            }
            answered => return answered,
        }
    }
}

fn only(key: &Bytes) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.clone(), ..Default::default() }
}

fn is_overload(error: &Error) -> bool {
    error.rpc().is_some_and(|error| error.code() == Code::ResourceExhausted)
}

/// The key of a lease, whose id is written as Go's `%x` does: no padding, and a minus sign where Rust would print two's
/// complement.
pub(super) fn key_of(prefix: &Bytes, lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    let mut key = prefix.to_vec();
    key.extend_from_slice(format!("{sign}{:x}", lease.unsigned_abs()).as_bytes());
    key.into()
}

fn has_create_revision(key: &Bytes, revision: i64) -> Compare {
    compare(key.clone(), CompareResult::Equal, TargetUnion::CreateRevision(revision))
}

/// The first key in the answer to the operation at `position`.
fn kv_of(reply: &TxnResponse, position: usize) -> Option<&KeyValue> {
    match reply.responses.get(position)?.response.as_ref()? {
        Response::ResponseRange(range) => range.kvs.first(),
        Response::ResponsePut(_) | Response::ResponseDeleteRange(_) | Response::ResponseTxn(_) => {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use retcd_api::error::RpcError;
    use retcd_api::etcdserverpb::ResponseOp;

    use super::*;

    /// Answers each transaction with the next reply, and records it.
    struct Script {
        replies: RefCell<Vec<Result<TxnResponse, Error>>>,
        requests: RefCell<Vec<TxnRequest>>,
    }

    impl Connection for Script {
        async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
            self.requests.borrow_mut().push(request);
            self.replies.borrow_mut().remove(0)
        }

        async fn range(&self, _: RangeRequest) -> Result<RangeResponse, Error> {
            unreachable!("no test reads outside a transaction")
        }

        async fn deletion(&self, _: Bytes, _: i64) -> Result<(), Error> {
            unreachable!("no test waits")
        }

        async fn pause(&self, _: Duration) {}

        fn is_done(&self) -> bool {
            false
        }
    }

    fn found(create_revision: i64) -> TxnResponse {
        let kv = KeyValue { create_revision, ..Default::default() };
        let range = RangeResponse { kvs: vec![kv], ..Default::default() };
        let response = Some(Response::ResponseRange(range));
        TxnResponse { responses: vec![ResponseOp { response }], ..Default::default() }
    }

    #[tokio::test]
    async fn only_the_key_that_was_found_is_removed() {
        let overload = Error::Rpc(RpcError::RequestTooManyRequests);
        let replies = vec![
            Err(Error::ConnectionLost("reset".into())),
            Ok(found(7)),
            Err(overload),
            Ok(TxnResponse { succeeded: true, ..Default::default() }),
        ];
        let script = Script { replies: replies.into(), requests: RefCell::default() };
        leave(&script, &"m/".into(), 9).await;
        let place = Place { name: "m/9".into(), create_revision: 7 };
        let requests = script.requests.into_inner();
        assert_eq!(requests.len(), 4);
        assert_eq!(requests[2..], [place.removal(), place.removal()]);
    }

    #[tokio::test]
    async fn a_refused_removal_is_not_repeated() {
        let refusal = Err(Error::Rpc(RpcError::PermissionDenied));
        let script = Script { replies: vec![refusal].into(), requests: RefCell::default() };
        leave(&script, &"m/".into(), 9).await;
        assert_eq!(script.requests.into_inner().len(), 1);
    }

    #[test]
    fn keys_are_those_of_go() {
        let key = |prefix: &'static str, lease| key_of(&prefix.into(), lease);
        assert_eq!(key("lock/", 0x1a2b), "lock/1a2b");
        assert_eq!(key("m/", -9), "m/-9");
        assert_eq!(key("/", i64::MIN), "/-8000000000000000");
    }
}
