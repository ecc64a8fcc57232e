//! Metrics of client requests by kind: `etcd_server_request_duration_seconds`, failed proposals and others.
//!
//! Histograms are cached, so that a put does not look up its labels.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use retcd_api::error::{Code, RpcError};

use super::registry::{Histogram, exponential};
use super::{Metrics, success_label};
use retcd_routes::Rpc;

/// The kind of a request in the metrics. As in etcd, a read-only transaction has a kind of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    Call(Rpc),
    ReadonlyTxn,
}

impl RequestKind {
    /// The value of the label `type`. `None` for calls that etcd does not time.
    fn label(self) -> Option<&'static str> {
        let label = match self {
            Self::ReadonlyTxn => "ReadonlyTxn",
            Self::Call(rpc) => match rpc {
                Rpc::Range => "Range",
                Rpc::Put => "Put",
                Rpc::Txn => "Txn",
                Rpc::DeleteRange => "DeleteRange",
                Rpc::Compact => "Compaction",
                Rpc::LeaseGrant => "LeaseGrant",
                Rpc::LeaseRevoke => "LeaseRevoke",
                Rpc::Alarm => "Alarm",
                Rpc::Authenticate => "Authenticate",
                Rpc::AuthEnable => "AuthEnable",
                Rpc::AuthDisable => "AuthDisable",
                Rpc::AuthStatus => "AuthStatus",
                Rpc::UserAdd => "AuthUserAdd",
                Rpc::UserGet => "AuthUserGet",
                Rpc::UserList => "AuthUserList",
                Rpc::UserDelete => "AuthUserDelete",
                Rpc::UserChangePassword => "AuthUserChangePassword",
                Rpc::UserGrantRole => "AuthUserGrantRole",
                Rpc::UserRevokeRole => "AuthUserRevokeRole",
                Rpc::RoleAdd => "AuthRoleAdd",
                Rpc::RoleGet => "AuthRoleGet",
                Rpc::RoleList => "AuthRoleList",
                Rpc::RoleDelete => "AuthRoleDelete",
                Rpc::RoleGrantPermission => "AuthRoleGrantPermission",
                Rpc::RoleRevokePermission => "AuthRoleRevokePermission",
                _ => return None,
            },
        };
        Some(label)
    }

    /// The index in `RequestHistograms::durations`.
    fn index(self) -> usize {
        match self {
            Self::Call(rpc) => rpc as usize,
            Self::ReadonlyTxn => Rpc::ALL.len(),
        }
    }
}

/// Histograms with labels, looked up once.
#[derive(Debug)]
pub struct RequestHistograms {
    /// `etcd_server_request_duration_seconds` by kind and success.
    durations: Vec<[OnceLock<Arc<Histogram>>; 2]>,
    /// `etcd_server_range_duration_seconds` by success.
    ranges: [OnceLock<Arc<Histogram>>; 2],
    /// Puts, deletions and transactions that may write, whatever their outcome. For the console's percentiles, not for scrapes.
    pub writes: Histogram,
    /// The same for ranges and read-only transactions.
    pub reads: Histogram,
}

impl RequestHistograms {
    /// The number of successful read-only transactions.
    pub fn read_only_txns(&self) -> u64 {
        let handle = &self.durations[RequestKind::ReadonlyTxn.index()][1];
        handle.get().map_or(0, |histogram| histogram.count())
    }

    pub(super) fn new() -> Self {
        let durations = (0..=Rpc::ALL.len()).map(|_| Default::default()).collect();
        // Buckets are 9 % wide, from 4 microseconds to a minute.
        let bounds = exponential(4e-6, 2_f64.powf(1.0 / 8.0), 192);
        Self {
            durations,
            ranges: Default::default(),
            writes: Histogram::new(&bounds),
            reads: Histogram::new(&bounds),
        }
    }
}

impl Metrics {
    /// Records a range that was read from this member.
    pub fn range_took(&self, is_success: bool, took: Duration) {
        self.mvcc_range_total.increment();
        let handle = &self.requests.ranges[usize::from(is_success)];
        let new_histogram = || self.server_range_duration_seconds.with([success_label(is_success)]);
        handle.get_or_init(new_histogram).observe_duration(took);
    }

    /// Records the duration of a request that has ended.
    pub fn request_took(&self, kind: RequestKind, is_success: bool, took: Duration) {
        match kind {
            RequestKind::Call(Rpc::Put | Rpc::Txn | Rpc::DeleteRange) => {
                self.requests.writes.observe_duration(took);
            }
            RequestKind::Call(Rpc::Range) | RequestKind::ReadonlyTxn => {
                self.requests.reads.observe_duration(took);
            }
            RequestKind::Call(_) => {}
        }
        let handle = &self.requests.durations[kind.index()][usize::from(is_success)];
        if let Some(histogram) = handle.get() {
            histogram.observe_duration(took);
        } else if let Some(label) = kind.label() {
            let histogram =
                self.server_request_duration_seconds.with([label, success_label(is_success)]);
            handle.get_or_init(|| histogram).observe_duration(took);
        }
    }

    /// Records what the outcome of a call means for other metrics.
    pub fn call_ended(&self, kind: RequestKind, error: Option<&RpcError>, took: Duration) {
        if kind == RequestKind::Call(Rpc::Defragment) {
            self.disk_defrag_inflight.set(0.0);
        }
        match (kind, error) {
            (RequestKind::Call(Rpc::Hash), None) => {
                self.mvcc_hash_duration_seconds.observe_duration(took);
            }
            (RequestKind::Call(Rpc::HashKv), None) => {
                self.mvcc_hash_rev_duration_seconds.observe_duration(took);
            }
            (RequestKind::Call(Rpc::Defragment), None) => {
                self.disk_backend_defrag_duration_seconds.observe_duration(took);
                self.disk_backend_defrag_blocking_duration_seconds.observe_duration(Duration::ZERO);
            }
            (RequestKind::Call(Rpc::MemberPromote), None) => {
                self.server_learner_promote_successes.increment();
            }
            (RequestKind::Call(Rpc::MemberPromote), Some(error)) => {
                self.server_learner_promote_failures.with([error.message()]).increment();
            }
            (RequestKind::Call(Rpc::Range) | RequestKind::ReadonlyTxn, Some(error))
                if is_unanswered(error) =>
            {
                self.server_read_indexes_failed_total.increment();
            }
            (RequestKind::Call(rpc), Some(error))
                if goes_through_log(rpc) && is_unanswered(error) =>
            {
                self.server_proposals_failed_total.increment();
            }
            _ => {}
        }
    }
}

/// Whether the cluster has not answered the request, as opposed to rejecting it.
fn is_unanswered(error: &RpcError) -> bool {
    matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Canceled)
}

fn goes_through_log(rpc: Rpc) -> bool {
    matches!(
        rpc,
        Rpc::Put | Rpc::Txn | Rpc::DeleteRange | Rpc::Compact | Rpc::LeaseGrant | Rpc::LeaseRevoke
    )
}

/// Limit of nested transactions. Decoding the request has a lower one.
const DEPTH_MAX: usize = 100;

/// Whether an encoded `TxnRequest` holds nothing but ranges, which makes it a read.
///
/// Reads only tags and lengths, without decoding the request. Returns false for invalid messages.
pub fn is_read_only_txn(message: &[u8]) -> bool {
    is_read_only(message, DEPTH_MAX)
}

fn is_read_only(message: &[u8], depth_left: usize) -> bool {
    const SUCCESS: u64 = 2;
    const FAILURE: u64 = 3;
    const RANGE: u64 = 1;
    const TXN: u64 = 4;
    all_fields(message, |number, request_op| {
        !(number == SUCCESS || number == FAILURE)
            || all_fields(request_op, |number, request| match number {
                RANGE => true,
                TXN => depth_left > 0 && is_read_only(request, depth_left - 1),
                _ => false,
            })
    })
}

/// Whether `holds` is true for all fields of a message, which must all be length-delimited.
fn all_fields(mut message: &[u8], holds: impl Fn(u64, &[u8]) -> bool) -> bool {
    use prost::encoding::{WireType, decode_key, decode_varint};
    while !message.is_empty() {
        let Ok((number, WireType::LengthDelimited)) = decode_key(&mut message) else {
            return false;
        };
        let length =
            decode_varint(&mut message).ok().and_then(|length| usize::try_from(length).ok());
        let Some((field, rest)) = length.and_then(|length| message.split_at_checked(length)) else {
            return false;
        };
        if !holds(u64::from(number), field) {
            return false;
        }
        message = rest;
    }
    true
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use retcd_api::etcdserverpb as pb;
    use retcd_api::etcdserverpb::request_op::Request;

    use super::*;

    fn op(request: Request) -> pb::RequestOp {
        pb::RequestOp { request: Some(request) }
    }

    #[test]
    fn a_transaction_of_ranges_is_read_only() {
        let range = || op(Request::RequestRange(pb::RangeRequest::default()));
        let put = || op(Request::RequestPut(pb::PutRequest::default()));
        let txn = |success: Vec<pb::RequestOp>, failure: Vec<pb::RequestOp>| {
            let key = bytes::Bytes::from_static(b"k");
            let compare = vec![pb::Compare { key, ..Default::default() }];
            pb::TxnRequest { compare, success, failure }
        };
        let nested = |inner| op(Request::RequestTxn(inner));
        let is_read = |txn: pb::TxnRequest| is_read_only_txn(&txn.encode_to_vec());
        assert!(is_read(txn(vec![], vec![])));
        assert!(is_read(txn(vec![range(), range()], vec![range()])));
        assert!(is_read(txn(vec![nested(txn(vec![range()], vec![]))], vec![])));
        assert!(!is_read(txn(vec![range(), put()], vec![])));
        assert!(!is_read(txn(vec![], vec![put()])));
        assert!(!is_read(txn(vec![nested(txn(vec![], vec![put()]))], vec![])));
        let mut deep = txn(vec![], vec![]);
        for _ in 0..2 * DEPTH_MAX {
            deep = txn(vec![nested(deep)], vec![]);
        }
        assert!(!is_read(deep));
        let delete = op(Request::RequestDeleteRange(pb::DeleteRangeRequest::default()));
        assert!(!is_read(txn(vec![delete], vec![])));
        assert!(!is_read_only_txn(b"\x12\xff"));
        assert!(!is_read_only_txn(b"\x08\x01"));
    }

    #[test]
    fn requests_are_timed_by_kind_and_outcome() {
        let metrics = Metrics::new(false, &retcd_config::FeatureGates::default());
        for _ in 0..2 {
            metrics.request_took(RequestKind::Call(Rpc::Put), true, Duration::from_millis(3));
        }
        metrics.request_took(RequestKind::Call(Rpc::Put), false, Duration::from_millis(3));
        metrics.request_took(RequestKind::ReadonlyTxn, true, Duration::from_millis(3));
        metrics.request_took(RequestKind::Call(Rpc::Status), true, Duration::from_millis(3));
        let family = &metrics.server_request_duration_seconds;
        assert_eq!(family.with(["Put", "true"]).count(), 2);
        assert_eq!(family.with(["Put", "false"]).count(), 1);
        assert_eq!(family.with(["ReadonlyTxn", "true"]).count(), 1);
    }
}
