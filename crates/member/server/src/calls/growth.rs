//! Refuses writes whose effect would not fit into the memory of every voter.
//!
//! The check comes before the proposal, as that of the quota does. Whatever is committed is
//! applied, so members with different limits never apply differently.

use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request;
use retcd_config::{IndexLimits, logging};
use retcd_state_machine::Growth;

use super::CallContext;

/// An entry may always take this much, so that a member beyond its limit can be emptied.
const ENTRY_BYTES_MIN: u64 = 8 << 20;
/// A value is held as it was read, as a new record, compressed, and in a page of the database. The
/// rest is for the allocator, which does not reuse large blocks at once.
const VALUE_COPIES: u64 = 6;

#[inline]
pub(crate) fn check_put(calls: &CallContext, put: &pb::PutRequest) -> Result<(), RpcError> {
    if is_full(calls) { check(calls, calls.reader.growth_by_put(put)) } else { Ok(()) }
}

pub(crate) async fn check_delete(
    calls: &CallContext,
    delete: &pb::DeleteRangeRequest,
) -> Result<(), RpcError> {
    if delete.range_end.is_empty() {
        return Ok(());
    }
    catch_up(calls).await?;
    check(calls, calls.reader.growth_by_delete(delete, entry_bytes(calls)))
}

pub(crate) async fn check_txn(calls: &CallContext, txn: &pb::TxnRequest) -> Result<(), RpcError> {
    if writes_stored_data(txn) {
        catch_up(calls).await?;
    } else if !is_full(calls) {
        return Ok(());
    }
    check(calls, calls.reader.growth_by_txn(txn, entry_bytes(calls)))
}

/// A lease counts as a version, so that the owners of existing keys can still register again.
pub(crate) fn check_lease_grant(calls: &CallContext) -> Result<(), RpcError> {
    check(calls, Growth { adds_versions: true, ..Growth::default() })
}

/// A follower that lags may not have the keys that a request would change.
async fn catch_up(calls: &CallContext) -> Result<(), RpcError> {
    if calls.status.is_leader() { Ok(()) } else { Box::pin(calls.reads.read_barrier()).await }
}

#[inline]
fn is_full(calls: &CallContext) -> bool {
    let limits = IndexLimits::of(calls.local.account().voters_limit());
    calls.reader.index_bytes() >= limits.for_keys() || is_lease_full(calls)
}

/// Whether the expiry of the largest lease, which cannot be refused, needs all that an entry has.
#[inline]
fn is_lease_full(calls: &CallContext) -> bool {
    calls.reader.revocation_bytes() > entry_bytes(calls)
}

/// The memory that every voter has for the apply of one entry.
#[inline]
fn entry_bytes(calls: &CallContext) -> u64 {
    let limits = IndexLimits::of(calls.local.account().voters_limit());
    limits.for_entry(calls.reader.index_bytes()).max(ENTRY_BYTES_MIN)
}

/// Whether the transaction may change far more than its own size.
fn writes_stored_data(txn: &pb::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Request::RequestDeleteRange(delete)) => !delete.range_end.is_empty(),
        Some(Request::RequestPut(put)) => put.ignore_value,
        Some(Request::RequestTxn(nested)) => writes_stored_data(nested),
        Some(Request::RequestRange(_)) | None => false,
    })
}

fn check(calls: &CallContext, growth: Growth) -> Result<(), RpcError> {
    let (limit, index_bytes) = (calls.local.account().voters_limit(), calls.reader.index_bytes());
    let limits = IndexLimits::of(limit);
    let refusal = |advice: &str| {
        let limit = logging::size(limit);
        let text = format!("etcdserver: a member's memory limit of {limit} is reached; {advice}");
        Err(RpcError::other(Code::ResourceExhausted, text))
    };
    if growth.adds_keys && index_bytes >= limits.for_keys()
        || growth.adds_versions && index_bytes >= limits.for_versions()
    {
        return refusal("delete keys and compact the history, or raise the limit");
    }
    if (growth.adds_keys || growth.attaches_keys) && is_lease_full(calls) {
        return refusal("delete keys of the largest lease, or raise the limit");
    }
    let entry_bytes = entry_bytes(calls);
    if growth.deletion_bytes > entry_bytes {
        let keys_max = entry_bytes / growth.deletion_bytes.div_ceil(growth.deleted_keys.max(1));
        return refusal(&format!("delete at most {keys_max} keys in one request"));
    }
    let copied_max = (entry_bytes / VALUE_COPIES).max(calls.config.max_request_bytes as u64);
    if growth.copied_bytes > copied_max {
        let size = logging::size(copied_max);
        return refusal(&format!("keep at most {size} of values with ignore_value in one request"));
    }
    Ok(())
}
