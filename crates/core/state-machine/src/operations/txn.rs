//! Transactions: evaluates the compares, then executes the operations of one branch.
//!
//! A transaction has three phases, each including all nested transactions: the compares choose the branches; the
//! operations of these branches are checked; then they are executed. Nothing is written before all checks have passed.

use std::cmp::Ordering;

use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use retcd_api::etcdserverpb::request_op::Request;

use super::capacity;
use super::pieces::Parts;
use super::range::Query;
use super::rest::{Limits, Rest};
use super::scan::{Item, Projection, Scan, ScanError, View, decode};
use super::write::Writer;
use crate::backend::Failure;
use crate::limits::Exceeded;
use crate::mvcc::KeyRange;
use crate::mvcc::kv;
use crate::rejection::Rejection;
use crate::store::Store;

/// Bytes of records that a compare over a range looks at in one step.
const COMPARED_BYTES: usize = 256 << 10;

/// The branches that a transaction and its nested ones take (true for `success`), in the order of execution.
pub(crate) type Path = Vec<bool>;

/// Evaluates the compares of a transaction and of the nested ones that will run, at main revision `at`.
pub(crate) fn path(view: &impl View, at: i64, txn: &pb::TxnRequest) -> Result<Path, ScanError> {
    let mut path = Path::new();
    extend_path(view, at, txn, &mut path)?;
    Ok(path)
}

fn extend_path(
    view: &impl View,
    at: i64,
    txn: &pb::TxnRequest,
    path: &mut Path,
) -> Result<(), ScanError> {
    let mut succeeds = true;
    for compare in &txn.compare {
        if !holds(view, at, compare)? {
            succeeds = false;
            break;
        }
    }
    path.push(succeeds);
    for op in branch(txn, succeeds) {
        if let Some(Request::RequestTxn(nested)) = &op.request {
            extend_path(view, at, nested, path)?;
        }
    }
    Ok(())
}

fn branch(txn: &pb::TxnRequest, succeeds: bool) -> &[pb::RequestOp] {
    if succeeds { &txn.success } else { &txn.failure }
}

/// Whether every key of the compare's range satisfies it. Without any key the numbers compare as 0, and a value
/// compares as false whatever the operator.
fn holds(view: &impl View, at: i64, compare: &pb::Compare) -> Result<bool, ScanError> {
    let target = CompareTarget::try_from(compare.target).ok();
    let projection = match target {
        Some(CompareTarget::Value | CompareTarget::Lease) => Projection::Records,
        Some(CompareTarget::Version | CompareTarget::Create | CompareTarget::Mod) | None => {
            Projection::Meta
        }
    };
    let range = KeyRange::new(&compare.key, &compare.range_end);
    let mut scan = Scan::new(range, at, projection).pausing_after(COMPARED_BYTES);
    let mut is_empty = true;
    loop {
        let is_done = view.scan_slice(&mut scan)?;
        is_empty &= scan.items.is_empty();
        if !all_hold(view, &mut scan, compare, target)? {
            return Ok(false);
        }
        scan.clear();
        if is_done {
            break;
        }
    }
    Ok(!is_empty
        || target != Some(CompareTarget::Value)
            && is_satisfied(compare, 0.cmp(&number(compare, target))))
}

/// Whether all keys that a scan has found satisfy the compare.
fn all_hold(
    view: &impl View,
    scan: &mut Scan<'_>,
    compare: &pb::Compare,
    target: Option<CompareTarget>,
) -> Result<bool, ScanError> {
    match target {
        Some(CompareTarget::Value | CompareTarget::Lease) => {
            scan.fetch(view)?;
            for record in scan.items.iter().filter_map(Item::record) {
                let kv = decode(record)?;
                let order = match target {
                    Some(CompareTarget::Value) => kv.value.cmp(value(compare)),
                    _ => kv.lease.cmp(&number(compare, target)),
                };
                if !is_satisfied(compare, order) {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        Some(CompareTarget::Version | CompareTarget::Create | CompareTarget::Mod) | None => {
            scan.fetch_numbers(0, view)?;
            Ok(scan.items.iter().all(|item| {
                let found = match target {
                    Some(CompareTarget::Version) => item.version(),
                    Some(CompareTarget::Create) => item.create_revision(),
                    Some(CompareTarget::Mod) => item.mod_revision(),
                    // An unknown target compares as equal.
                    _ => number(compare, target),
                };
                is_satisfied(compare, found.cmp(&number(compare, target)))
            }))
        }
    }
}

/// The number to compare with; 0 when the union holds another type than the target.
fn number(compare: &pb::Compare, target: Option<CompareTarget>) -> i64 {
    match (target, &compare.target_union) {
        (Some(CompareTarget::Version), Some(TargetUnion::Version(number)))
        | (Some(CompareTarget::Create), Some(TargetUnion::CreateRevision(number)))
        | (Some(CompareTarget::Mod), Some(TargetUnion::ModRevision(number)))
        | (Some(CompareTarget::Lease), Some(TargetUnion::Lease(number))) => *number,
        _ => 0,
    }
}

fn value(compare: &pb::Compare) -> &[u8] {
    match &compare.target_union {
        Some(TargetUnion::Value(value)) => value,
        _ => &[],
    }
}

/// An unknown operator is satisfied.
fn is_satisfied(compare: &pb::Compare, order: Ordering) -> bool {
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        Err(_) => true,
    }
}

/// Checks the revision of a range in a transaction. The rule differs from that of other ranges: before any compaction
/// -1 is the current revision and lower numbers are compacted; after one every negative number is compacted.
fn check_range(requested: i64, current: i64, compacted: i64) -> Result<(), Rejection> {
    if requested > current {
        return Err(Rejection::FutureRevision { requested, current });
    }
    if requested != 0 && requested < compacted {
        return Err(Rejection::Compacted { requested, compacted });
    }
    Ok(())
}

/// Checks the operations of the taken branches, those of nested transactions included.
fn for_each_op<'t>(
    txn: &'t pb::TxnRequest,
    path: &mut impl Iterator<Item = bool>,
    check: &mut impl FnMut(&'t Request) -> Result<(), Rejection>,
) -> Result<(), Rejection> {
    for op in branch(txn, path.next().unwrap_or_default()) {
        match &op.request {
            Some(Request::RequestTxn(nested)) => for_each_op(nested, path, check)?,
            Some(request) => check(request)?,
            None => {}
        }
    }
    Ok(())
}

/// Checks an operation against the state before the transaction.
fn check(writer: &Writer<'_, '_>, request: &Request) -> Result<(), Rejection> {
    match request {
        Request::RequestRange(range) => {
            check_range(range.revision, writer.store().revision, writer.store().compacted)
        }
        Request::RequestPut(put) => check_put(writer, put),
        Request::RequestDeleteRange(_) | Request::RequestTxn(_) => Ok(()),
    }
}

/// Checks that the lease of a put exists, and its key when the old value or lease is to be kept.
pub(crate) fn check_put(writer: &Writer<'_, '_>, put: &pb::PutRequest) -> Result<(), Rejection> {
    if !writer.lease_exists(put.lease) {
        return Err(Rejection::LeaseNotFound(put.lease));
    }
    let needs_key = put.ignore_value || put.ignore_lease;
    if needs_key
        && !writer.store().index.get(&put.key).is_some_and(crate::mvcc::index::Entry::is_live)
    {
        return Err(Rejection::KeyNotFound);
    }
    Ok(())
}

/// Checks that the operations of the taken branches fit below their prefixes, all together.
pub(crate) fn check_capacity(
    store: &Store,
    txn: &pb::TxnRequest,
    path: &Path,
) -> Result<(), Exceeded> {
    let (mut puts, mut deletes) = (Vec::new(), Vec::new());
    let _ = for_each_op(txn, &mut path.iter().copied(), &mut |op| {
        match op {
            Request::RequestPut(put) => puts.push(put),
            Request::RequestDeleteRange(delete) => deletes.push(delete),
            Request::RequestRange(_) | Request::RequestTxn(_) => {}
        }
        Ok(())
    });
    capacity::check(store, &puts, &deletes)
}

/// Executes a transaction. The response body is built when a client waits for it (`is_awaited`).
pub(crate) fn apply(
    writer: &mut Writer<'_, '_>,
    txn: &pb::TxnRequest,
    is_awaited: bool,
) -> Result<Result<Vec<u8>, Rejection>, Failure> {
    let newest = writer.newest_revision();
    let path = writer.fetch(|view| path(view, newest, txn))?;
    let checked = for_each_op(txn, &mut path.iter().copied(), &mut |op| check(writer, op));
    if let Err(rejection) = checked {
        return Ok(Err(rejection));
    }
    if writer.store().enforces_capacity()
        && let Err(exceeded) = writer.read(|store| check_capacity(store, txn, &path))
    {
        return Ok(Err(Rejection::OverLimit(exceeded.into())));
    }
    let mut body = Vec::new();
    run(writer, txn, &mut path.iter().copied(), is_awaited.then_some(&mut body))?;
    Ok(Ok(body))
}

/// Executes one branch and appends `TxnResponse` without its header.
fn run(
    writer: &mut Writer<'_, '_>,
    txn: &pb::TxnRequest,
    path: &mut impl Iterator<Item = bool>,
    mut out: Option<&mut Vec<u8>>,
) -> Result<(), Failure> {
    let succeeds = path.next().unwrap_or_default();
    if let Some(out) = &mut out {
        kv::put_int64(2, i64::from(succeeds), out);
    }
    for op in branch(txn, succeeds) {
        let mut response = Vec::new();
        let tag = run_op(writer, op, path, out.is_some().then_some(&mut response))?;
        if let Some(out) = &mut out {
            kv::put_nested(3, out, |op| kv::put_message(tag, &response, op));
        }
    }
    Ok(())
}

/// Executes one operation and appends its response with its header. Returns the number of its field in `ResponseOp`.
fn run_op(
    writer: &mut Writer<'_, '_>,
    op: &pb::RequestOp,
    path: &mut impl Iterator<Item = bool>,
    out: Option<&mut Vec<u8>>,
) -> Result<u32, Failure> {
    match &op.request {
        Some(Request::RequestRange(request)) => {
            if let Some(out) = out.filter(|_| writer.has_answer()) {
                put_header(writer.newest_revision(), out);
                let (query, at) = (Query::new(request), read_at(request, writer.newest_revision()));
                let left = writer.answer_left();
                let limits = Limits { whole_bytes: left, held_bytes: left, ..Limits::NONE };
                let start = out.len();
                let unbuilt_bytes = writer.fetch(|view| {
                    out.truncate(start);
                    match query.answer(view, at, limits, out) {
                        Err(ScanError::TooLarge(bytes)) => Ok(bytes),
                        rest => Ok(rest?.as_ref().map_or(0, Rest::len)),
                    }
                })?;
                writer.may_answer(out.len() as u64 + unbuilt_bytes);
            }
            Ok(1)
        }
        Some(Request::RequestPut(request)) => {
            let mut body = Vec::new();
            put(writer, request, &mut body)?;
            if let Some(out) = out {
                put_header(writer.newest_revision(), out);
                out.append(&mut body);
            }
            Ok(2)
        }
        Some(Request::RequestDeleteRange(request)) => {
            let mut body = Vec::new();
            delete_range(writer, request, &mut body)?;
            if let Some(out) = out {
                put_header(writer.newest_revision(), out);
                out.append(&mut body);
            }
            Ok(3)
        }
        Some(Request::RequestTxn(nested)) => {
            match out {
                Some(out) => {
                    // etcd sends an empty header for a nested transaction.
                    kv::put_message(1, &[], out);
                    run(writer, nested, path, Some(out))?;
                }
                None => run(writer, nested, path, None)?,
            }
            Ok(4)
        }
        None => Err(Failure::new("an operation of a transaction in the log is not set")),
    }
}

/// Headers inside a transaction hold only the revision.
fn put_header(revision: i64, out: &mut Vec<u8>) {
    kv::put_nested(1, out, |header| kv::put_int64(3, revision, header));
}

/// The main revision at which a range reads, whose requested revision was checked.
fn read_at(request: &pb::RangeRequest, current: i64) -> i64 {
    if request.revision > 0 { request.revision } else { current }
}

/// Executes a put that [`check_put`] has accepted, and appends `PutResponse` without header.
pub(crate) fn put(
    writer: &mut Writer<'_, '_>,
    request: &pb::PutRequest,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    if !(request.prev_kv || request.ignore_value || request.ignore_lease) {
        writer.put(&request.key, &request.value, request.lease);
        return Ok(());
    }
    let previous = writer.current(&request.key)?;
    // An earlier operation of the transaction may have deleted the key: then there is nothing to keep.
    let old = previous.as_deref().map(decode).transpose()?.unwrap_or_default();
    let value = if request.ignore_value { old.value } else { &request.value };
    let lease = if request.ignore_lease { old.lease } else { request.lease };
    writer.put(&request.key, value, lease);
    if let Some(previous) = previous.as_deref().filter(|_| request.prev_kv) {
        kv::put_message(2, previous, out);
    }
    Ok(())
}

/// Deletes a range and appends `DeleteRangeResponse` without header.
pub(crate) fn delete_range(
    writer: &mut Writer<'_, '_>,
    request: &pb::DeleteRangeRequest,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let range = KeyRange::new(&request.key, &request.range_end);
    let previous = if request.prev_kv { writer.answered_records(range)? } else { Vec::new() };
    let deleted = i64::try_from(writer.delete(range)).expect("keys fit into memory");
    kv::put_int64(2, deleted, out);
    for record in &previous {
        kv::put_message(3, record, out);
    }
    Ok(())
}

/// The answer to a transaction of ranges only: `TxnResponse` without its header.
#[derive(Debug, Default)]
pub(crate) struct ReadOnly {
    /// The message, or its first part.
    pub(crate) body: Vec<u8>,
    pub(crate) rest: Parts,
    /// The lowest main revision that the rest reads.
    pub(crate) lowest: i64,
}

/// Answers a transaction of ranges only, at main revision `current`.
pub(crate) fn read_only(
    view: &impl View,
    current: i64,
    compacted: i64,
    txn: &pb::TxnRequest,
    limits: Limits,
) -> Result<ReadOnly, ScanError> {
    let path = path(view, current, txn)?;
    for_each_op(txn, &mut path.iter().copied(), &mut |op| match op {
        Request::RequestRange(range) => check_range(range.revision, current, compacted),
        Request::RequestPut(_) | Request::RequestDeleteRange(_) | Request::RequestTxn(_) => Ok(()),
    })?;
    let mut reads = Reads { view, current, limits, built_bytes: 0, lowest: current };
    let mut parts = reads.answer(txn, &mut path.into_iter())?;
    Ok(ReadOnly { body: parts.take_first(), rest: parts, lowest: reads.lowest })
}

/// The ranges of a transaction, and of those that are nested in it.
struct Reads<'v, V> {
    view: &'v V,
    current: i64,
    /// For all ranges together.
    limits: Limits,
    /// The size of the earlier ranges' answers.
    built_bytes: usize,
    lowest: i64,
}

impl<V: View> Reads<'_, V> {
    /// `TxnResponse` without its header.
    fn answer(
        &mut self,
        txn: &pb::TxnRequest,
        path: &mut impl Iterator<Item = bool>,
    ) -> Result<Parts, ScanError> {
        let succeeds = path.next().unwrap_or_default();
        let mut answer = Parts::default();
        answer.write(|out| kv::put_int64(2, i64::from(succeeds), out));
        for op in branch(txn, succeeds) {
            let (tag, response) = match &op.request {
                Some(Request::RequestRange(request)) => (1, self.range(request)?),
                Some(Request::RequestTxn(nested)) => {
                    let mut response = Parts::default();
                    // etcd sends an empty header for a nested transaction.
                    response.write(|out| kv::put_message(1, &[], out));
                    response.append(self.answer(nested, path)?);
                    (4, response)
                }
                Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => continue,
            };
            answer.write(|out| {
                kv::put_message_start(3, kv::field_len(response.len()), out);
                kv::put_message_start(tag, response.len(), out);
            });
            answer.append(response);
        }
        Ok(answer)
    }

    fn range(&mut self, request: &pb::RangeRequest) -> Result<Parts, ScanError> {
        let at = read_at(request, self.current);
        let mut body = Vec::new();
        put_header(self.current, &mut body);
        let limits = Limits {
            whole_bytes: self.limits.whole_bytes.saturating_sub(self.built_bytes),
            held_bytes: self.limits.held_bytes.saturating_sub(self.built_bytes),
            ..self.limits
        };
        let rest = match Query::new(request).answer(self.view, at, limits, &mut body) {
            Err(ScanError::TooLarge(bytes)) => {
                return Err(ScanError::TooLarge(self.built_bytes as u64 + bytes));
            }
            rest => rest?,
        };
        self.built_bytes += body.len();
        let mut response = Parts::default();
        response.write(|out| *out = body);
        if let Some(rest) = rest {
            self.lowest = self.lowest.min(at);
            response.push_rest(rest);
        }
        Ok(response)
    }
}
