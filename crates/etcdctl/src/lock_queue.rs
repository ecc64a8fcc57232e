//! The queue that `lock` and `elect` wait in: keys under a prefix, ordered by create revision.
//!
//! Each process puts a key named after its own lease, and owns the lock or leads once no older key is left. The layout
//! is that of etcd's concurrency package, so programs that use it and this tool may wait in the same queue.
//!
//! A key lasts as long as its lease. So the own key is read again once it is the first, and the session that keeps the
//! lease alive reports when the lease is lost.
//!
//! The client library has the same recipe; this one differs where etcdctl shows it: names may be any bytes, the replies
//! that are printed are kept whole, and a key can be deleted with another token than it was put with.

use retcd_api::etcdserverpb::compare::{CompareResult, TargetUnion};
use retcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use retcd_api::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, ResponseHeader,
    WatchCreateRequest, response_op::Response,
};
use retcd_api::mvccpb::event::EventType;
use retcd_client::{Client, Error, RpcError, Txn, compare, prefix_end};
use retcd_command_line::Failure;

use crate::connector::Connector;
use crate::interrupts::Interrupts;
use crate::{diagnosis, failure};

/// The lease for a key in a queue. It waits for a cluster without a time limit, so it says why, and can be interrupted.
pub(crate) async fn grant_lease(
    connector: &Connector,
    ttl: i64,
    interrupts: &mut Interrupts,
) -> Result<i64, Failure> {
    let interrupted = async {
        tokio::select! {
            () = diagnosis::report_delay(connector.clone(), || true) => interrupts.next().await,
            () = interrupts.next() => {}
        }
    };
    tokio::select! {
        granted = connector.client.grant_lease(ttl) => {
            Ok(granted.map_err(|error| failure::request(&error))?.id.into())
        }
        () = interrupted => Err(Failure::error(&RpcError::ContextCanceled.message())),
    }
}

/// The keys of all processes that want one lock or stand in one election.
pub(crate) struct LockQueue {
    pub(crate) prefix: Vec<u8>,
}

/// A key of this process in a queue.
pub(crate) struct QueuedKey {
    prefix: Vec<u8>,
    pub(crate) name: Vec<u8>,
    create_revision: i64,
}

impl LockQueue {
    pub(crate) fn new(name: &[u8]) -> Self {
        LockQueue { prefix: [name, b"/"].concat() }
    }

    /// Puts a key at the end of the queue.
    pub(crate) async fn join(
        &self,
        client: &Client,
        value: &[u8],
        lease: i64,
    ) -> Result<QueuedKey, Error> {
        let key = [self.prefix.as_slice(), format!("{lease:x}").as_bytes()].concat();
        let put = PutRequest {
            key: key.clone().into(),
            value: value.to_vec().into(),
            lease,
            ..Default::default()
        };
        let is_absent = compare(key.clone(), CompareResult::Equal, TargetUnion::CreateRevision(0));
        let own = RangeRequest { key: key.clone().into(), ..Default::default() };
        let txn = Txn::new().when(is_absent).put(put).otherwise().range(own);
        let reply = client.txn(txn.into_request()).await?;
        // The key can only be there when the answer to an earlier attempt was lost.
        let found = reply.responses.first().and_then(|op| match &op.response {
            Some(Response::ResponseRange(found)) => found.kvs.first(),
            _ => None,
        });
        let put_at = revision(reply.header.as_ref());
        let create_revision = found.map_or(put_at, |kv| kv.create_revision);
        Ok(QueuedKey { prefix: self.prefix.clone(), name: key, create_revision })
    }

    /// Reads the oldest key: the owner of the lock, or the leader.
    pub(crate) async fn first(&self, client: &Client) -> Result<RangeResponse, Error> {
        client.range(one_key(&self.prefix, SortOrder::Ascend)).await
    }
}

impl QueuedKey {
    /// Waits until no older key is in the queue. By then its own key may have been deleted, too.
    pub(crate) async fn wait_until_first(&self, client: &Client) -> Result<(), Error> {
        loop {
            let newest_older = RangeRequest {
                max_create_revision: self.create_revision - 1,
                ..one_key(&self.prefix, SortOrder::Descend)
            };
            let reply = client.range(newest_older).await?;
            let Some(kv) = reply.kvs.first() else {
                return Ok(());
            };
            wait_deleted(client, &kv.key, revision(reply.header.as_ref())).await?;
        }
    }

    /// The key, if it is still the one that was put.
    pub(crate) async fn read(&self, client: &Client) -> Result<Option<RangeResponse>, Error> {
        let reply = client
            .range(RangeRequest { key: self.name.clone().into(), ..Default::default() })
            .await?;
        let is_own = reply.kvs.first().is_some_and(|kv| kv.create_revision == self.create_revision);
        Ok(is_own.then_some(reply))
    }

    /// Deletes the key and revokes the lease. A newer key of the same name stays.
    pub(crate) async fn release(&self, client: &Client, lease: i64) -> Result<(), Error> {
        let target = TargetUnion::CreateRevision(self.create_revision);
        let is_own = compare(self.name.clone(), CompareResult::Equal, target);
        let delete = DeleteRangeRequest { key: self.name.clone().into(), ..Default::default() };
        client.txn(Txn::new().when(is_own).delete_range(delete).into_request()).await?;
        // Without its key the lease holds nothing, and would end by itself.
        let _ = client.lease_revoke(lease).await;
        Ok(())
    }
}

/// Finds the oldest or the newest key under a prefix.
fn one_key(prefix: &[u8], order: SortOrder) -> RangeRequest {
    RangeRequest {
        key: prefix.to_vec().into(),
        range_end: prefix_end(prefix).into(),
        limit: 1,
        sort_order: order.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

/// Waits until `key` is deleted, after `revision`. Returns early when that part of the history is compacted; the caller
/// reads again.
async fn wait_deleted(client: &Client, key: &[u8], revision: i64) -> Result<(), Error> {
    let mut watcher = client.watcher();
    watcher
        .create(WatchCreateRequest {
            key: key.to_vec().into(),
            start_revision: revision + 1,
            ..Default::default()
        })
        .await;
    loop {
        let reply = watcher.next().await?;
        if let Some(reason) = retcd_client::cancellation(&reply) {
            return if reply.compact_revision != 0 { Ok(()) } else { Err(reason) };
        }
        if reply.events.iter().any(|event| event.r#type() == EventType::Delete) {
            return Ok(());
        }
    }
}

/// The revision of a reply.
pub(crate) fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
