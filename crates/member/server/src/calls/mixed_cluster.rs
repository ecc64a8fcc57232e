//! Keeps requests that etcd members would apply differently out of the log.
//!
//! The checks hold at feature level 0, even without an etcd member: a stopped member may return as
//! etcd, and apply the entries that it has missed.

use prost::encoding::{DecodeContext, decode_key, skip_field};
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request;
use retcd_peer::Minor;
use retcd_state_machine::auth::{Action, Identity};
use retcd_state_machine::{Reader, Rejection, Response, check};

use super::CallContext;

/// Makes the checks that some etcd releases omit when they apply an entry. Most releases of 3.5
/// check no permission at all while an alarm is active.
pub(crate) async fn check(
    calls: &CallContext,
    caller: Option<&Identity>,
    action: Action<'_>,
) -> Result<(), RpcError> {
    // An older etcd's rules skip nested transactions, so apply may not detect a revoked permission.
    let needs_current_state = calls.reader.auth_is_enabled()
        && matches!(action, Action::Txn(txn) if has_nested(txn))
        && calls.reader.etcd_release().is_some();
    if !needs_current_state && verdict(&calls.reader, caller, action).is_ok() {
        return Ok(());
    }
    // Another member may just have granted the permission, or disarmed the alarm.
    Box::pin(calls.reads.read_barrier()).await?;
    verdict(&calls.reader, caller, action).map_err(|rejection| RpcError::from(&rejection))
}

fn verdict(
    reader: &Reader,
    caller: Option<&Identity>,
    action: Action<'_>,
) -> Result<(), Rejection> {
    if let Action::Txn(txn) = action {
        if (keeps_deleted_key(&txn.success) || keeps_deleted_key(&txn.failure))
            && reader.follows_etcd_rules()
        {
            return Err(Rejection::DuplicateKey);
        }
        if has_nested(txn)
            && reader.has_alarm(pb::AlarmType::Nospace)
            && check::charge::txn(txn) > 0
        {
            return Err(Rejection::NoSpace);
        }
    }
    // Higher feature levels are more lenient with empty ranges than etcd 3.7, which may join them.
    if reader.auth_is_enabled() && (action.has_empty_range() || reader.follows_etcd_rules()) {
        reader.permit(caller, action)?;
    }
    Ok(())
}

fn has_nested(txn: &pb::TxnRequest) -> bool {
    txn.success
        .iter()
        .chain(&txn.failure)
        .any(|op| matches!(op.request, Some(Request::RequestTxn(_))))
}

/// Whether a put keeps the value or lease of a key that an earlier operation may delete. etcd's
/// check for duplicate keys overlooks a delete without an end, and its members then panic.
fn keeps_deleted_key(ops: &[pb::RequestOp]) -> bool {
    fn search<'a>(ops: &'a [pb::RequestOp], deleted_from: &mut Option<&'a [u8]>) -> bool {
        ops.iter().any(|op| match &op.request {
            Some(Request::RequestDeleteRange(delete)) if *delete.range_end == [0] => {
                *deleted_from = deleted_from.iter().copied().chain([&*delete.key]).min();
                false
            }
            Some(Request::RequestPut(put)) => {
                (put.ignore_value || put.ignore_lease)
                    && deleted_from.is_some_and(|from| *from <= *put.key)
            }
            Some(Request::RequestTxn(nested)) => {
                search(&nested.success, deleted_from) || search(&nested.failure, deleted_from)
            }
            Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => false,
        })
    }
    search(ops, &mut None)
}

pub(crate) fn check_grant(
    reader: &Reader,
    request: &pb::AuthRoleGrantPermissionRequest,
) -> Result<(), RpcError> {
    request.perm.iter().try_for_each(check::permission).map_err(|it| RpcError::from(&it))?;
    if reader.is_ambiguous_grant(request) {
        let text = "etcdserver: etcd members may apply this change differently, because the role \
                    has several permissions with this key; revoke the permission first";
        return Err(RpcError::other(Code::FailedPrecondition, text));
    }
    Ok(())
}

/// Makes a range at a compacted or future revision fail a transaction at every member.
///
/// Before 3.7, etcd drops the top-level ranges of another member's transaction, and applies its
/// writes. It does evaluate nested ranges, so each branch gets a last operation that nests them.
pub(crate) struct RevisionChecks {
    are_added: bool,
}

impl RevisionChecks {
    pub(crate) fn add(reader: &Reader, txn: &mut pb::TxnRequest) -> Self {
        let are_added = txn.success.iter().chain(&txn.failure).any(|op| Self::of(op).is_some())
            && Minor::oldest_allowed(reader) < Some(Minor::own());
        if are_added {
            for branch in [&mut txn.success, &mut txn.failure] {
                let success = branch.iter().filter_map(Self::of).collect();
                let nested = pb::TxnRequest { success, ..Default::default() };
                branch.push(pb::RequestOp { request: Some(Request::RequestTxn(nested)) });
            }
        }
        RevisionChecks { are_added }
    }

    fn of(op: &pb::RequestOp) -> Option<pb::RequestOp> {
        let Some(Request::RequestRange(pb::RangeRequest { key, revision, .. })) = &op.request
        else {
            return None;
        };
        (*revision != 0).then(|| {
            let (key, revision) = (key.clone(), *revision);
            let range = pb::RangeRequest { key, revision, count_only: true, ..Default::default() };
            pb::RequestOp { request: Some(Request::RequestRange(range)) }
        })
    }

    /// Removes the result of the added operation, which is the last field of the response.
    pub(crate) fn remove(self, mut response: Response) -> Response {
        if self.are_added {
            let (mut rest, mut last_len) = (response.body.as_slice(), 0);
            while !rest.is_empty() {
                last_len = rest.len();
                decode_key(&mut rest)
                    .and_then(|(tag, kind)| {
                        skip_field(kind, tag, &mut rest, DecodeContext::default())
                    })
                    .expect("the state machine has encoded the response");
            }
            response.body.truncate(response.body.len() - last_len);
        }
        response
    }
}
