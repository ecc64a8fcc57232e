//! What an entry means for lease renewals, read from its request without applying it.

use bytes::Bytes;
use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request;

use crate::entry::{changes_permissions, decode_request};

/// An effect that an entry may have. It is reported also if the entry will be rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// The lease is granted, revoked or checkpointed.
    Lifetime { lease: i64 },
    /// A key is attached to the lease, so a renewal needs the permission to write that key.
    Attachment { lease: i64, key: Bytes },
    /// Users, roles or permissions change.
    Permissions,
}

/// Reports the changes of a normal entry.
pub fn changes_of(data: &Bytes, mut report: impl FnMut(Change)) {
    // An entry that cannot be decoded stops the member when it is applied.
    let Ok(Some(request)) = decode_request(data) else { return };
    let granted = request.lease_grant.iter().map(|grant| grant.id);
    let revoked = request.lease_revoke.iter().map(|revoke| revoke.id);
    let checkpoints = request.lease_checkpoint.iter().flat_map(|request| &request.checkpoints);
    for lease in granted.chain(revoked).chain(checkpoints.map(|checkpoint| checkpoint.id)) {
        report(Change::Lifetime { lease });
    }
    if let Some(put) = &request.put {
        report_put(put, &mut report);
    }
    if let Some(txn) = &request.txn {
        report_txn(txn, &mut report);
    }
    if changes_permissions(&request) {
        report(Change::Permissions);
    }
}

fn report_put(put: &pb::PutRequest, report: &mut impl FnMut(Change)) {
    if put.lease != 0 {
        // A copy, so that the value can be freed.
        report(Change::Attachment { lease: put.lease, key: Bytes::copy_from_slice(&put.key) });
    }
}

fn report_txn(txn: &pb::TxnRequest, report: &mut impl FnMut(Change)) {
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Request::RequestPut(put)) => report_put(put, report),
            Some(Request::RequestTxn(nested)) => report_txn(nested, report),
            Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => {}
        }
    }
}
