//! Static validation of requests, before they are proposed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::Unbounded;

use retcd_api::authpb;
use retcd_api::etcdserverpb as pb;
use retcd_api::etcdserverpb::request_op::Request;
use retcd_mutants::{Mutant, is_on};

use crate::mvcc::KeyRange;
use crate::rejection::Rejection;
use crate::schema::KEY_BYTES_MAX;

/// Static checks of a range request.
pub fn range(request: &pb::RangeRequest) -> Result<(), Rejection> {
    if request.key.is_empty() {
        return Err(Rejection::EmptyKey);
    }
    let has_known_order = pb::range_request::SortOrder::try_from(request.sort_order).is_ok();
    let has_known_target = pb::range_request::SortTarget::try_from(request.sort_target).is_ok();
    if has_known_order && has_known_target { Ok(()) } else { Err(Rejection::InvalidSortOption) }
}

/// Static checks of a streamed range request.
pub fn range_stream(request: &pb::RangeRequest) -> Result<(), Rejection> {
    use pb::range_request::{SortOrder, SortTarget};

    range(request)?;
    let is_key_order = match request.sort_order() {
        SortOrder::None => true,
        SortOrder::Ascend => request.sort_target() == SortTarget::Key,
        SortOrder::Descend => false,
    };
    if !is_key_order {
        return Err(Rejection::StreamCustomSort);
    }
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    if filters.iter().any(|&revision| revision != 0) {
        return Err(Rejection::StreamRevisionFilter);
    }
    Ok(())
}

/// Static checks of a put request.
pub fn put(request: &pb::PutRequest) -> Result<(), Rejection> {
    if request.key.is_empty() {
        return Err(Rejection::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(Rejection::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Rejection::LeaseProvided);
    }
    Ok(())
}

/// Static checks of a delete request.
pub fn delete_range(request: &pb::DeleteRangeRequest) -> Result<(), Rejection> {
    if request.key.is_empty() { Err(Rejection::EmptyKey) } else { Ok(()) }
}

/// Static checks of a permission that is granted.
pub fn permission(granted: &authpb::Permission) -> Result<(), Rejection> {
    if granted.key.is_empty() || KeyRange::new(&granted.key, &granted.range_end).is_empty() {
        return Err(Rejection::InvalidAuthManagement);
    }
    Ok(())
}

/// Checks that the name of a new user or role fits into a database file.
pub fn name(name: &str) -> Result<(), Rejection> {
    if name.len() > KEY_BYTES_MAX { Err(Rejection::NameTooLong) } else { Ok(()) }
}

/// Static checks of a transaction and of all that is nested in it.
///
/// `ops_max` is the limit for the longest of its three lists; the length of the longest is subtracted from the limit of
/// the transactions nested in it.
pub fn txn(request: &pb::TxnRequest, ops_max: usize) -> Result<(), Rejection> {
    txn_ops(request, ops_max, ops_max)?;
    // After the count, so that the overlap check has a bounded amount of work.
    Writes::of(&request.success)?;
    Writes::of(&request.failure)?;
    Ok(())
}

/// Counts the comparisons and operations of an encoded transaction, including nested ones.
/// Malformed parts are left to the decoder.
///
/// # Errors
/// One of its own three lists is longer than `ops_max`.
pub fn encoded_txn(txn: &[u8], ops_max: usize) -> Result<usize, Rejection> {
    /// The numbers of `success` and `failure` in a `TxnRequest`, and of `request_txn` in those.
    const BRANCHES: [u32; 2] = [2, 3];
    const NESTED: u32 = 4;
    let mut lengths = [0; 4];
    for (number, _) in message_fields(txn).filter(|(number, _)| *number <= 3) {
        lengths[number as usize] += 1;
    }
    if lengths.into_iter().any(|length| length > ops_max) {
        return Err(Rejection::TooManyOps { limit: ops_max });
    }
    let (mut count, mut txns) = (0, vec![txn]);
    while let Some(txn) = txns.pop() {
        for (number, op) in message_fields(txn) {
            count += 1;
            if BRANCHES.contains(&number) {
                txns.extend(message_fields(op).filter(|it| it.0 == NESTED).map(|it| it.1));
            }
        }
    }
    Ok(count)
}

/// The length-delimited fields of a message with their numbers, up to the first malformed field.
fn message_fields(mut message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
    std::iter::from_fn(move || {
        loop {
            let (number, kind) = decode_key(&mut message).ok()?;
            if kind == WireType::LengthDelimited {
                let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
                return Some((number, message.split_off(..length)?));
            }
            skip_field(kind, number, &mut message, DecodeContext::default()).ok()?;
        }
    })
}

fn txn_ops(request: &pb::TxnRequest, ops_max: usize, limit: usize) -> Result<(), Rejection> {
    let ops = request.compare.len().max(request.success.len()).max(request.failure.len());
    let Some(left) = ops_max.checked_sub(ops) else { return Err(Rejection::TooManyOps { limit }) };
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(Rejection::EmptyKey);
    }
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(inner)) => range(inner)?,
            Some(Request::RequestPut(inner)) => put(inner)?,
            Some(Request::RequestDeleteRange(inner)) => delete_range(inner)?,
            Some(Request::RequestTxn(inner)) => txn_ops(inner, left, limit)?,
            None => return Err(Rejection::KeyNotFound),
        }
    }
    Ok(())
}

/// The keys that one branch of a transaction writes, nested transactions included.
///
/// The order of the checks is etcd's, since it decides which transactions are accepted: the deletes of a level are
/// collected before its nested transactions and puts are checked; nested deletes count only for operations after them.
/// etcd lets a nested put be followed by a nested delete of the same key, but not the other way round; here neither is
/// accepted. A delete up to the end of the key space (`range_end` of one zero byte) covers nothing here.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Intervals<'a>,
}

impl<'a> Writes<'a> {
    fn of(ops: &'a [pb::RequestOp]) -> Result<Self, Rejection> {
        let mut writes = Writes::default();
        for op in ops {
            if let Some(Request::RequestDeleteRange(delete)) = &op.request {
                writes.deletes.insert(&delete.key, &delete.range_end);
            }
        }
        for op in ops {
            if let Some(Request::RequestTxn(txn)) = &op.request {
                writes.add_nested(Self::of(&txn.success)?, Self::of(&txn.failure)?)?;
            }
        }
        for op in ops {
            if let Some(Request::RequestPut(put)) = &op.request {
                writes.add_put(&put.key)?;
            }
        }
        Ok(writes)
    }

    /// Only one of the two branches will run, so they may share keys with each other but not with anything else.
    fn add_nested(&mut self, success: Self, failure: Self) -> Result<(), Rejection> {
        let puts = &self.puts;
        if [&success, &failure].into_iter().any(|branch| branch.deletes.cover_one_of(puts)) {
            return Err(Rejection::DuplicateKey);
        }
        for key in &success.puts {
            self.add_put(key)?;
        }
        for key in &failure.puts {
            if !success.puts.contains(key) {
                self.add_put(key)?;
            }
        }
        self.deletes.merge(success.deletes);
        self.deletes.merge(failure.deletes);
        Ok(())
    }

    fn add_put(&mut self, key: &'a [u8]) -> Result<(), Rejection> {
        if self.deletes.contains(key) || !self.puts.insert(key) {
            return Err(Rejection::DuplicateKey);
        }
        Ok(())
    }
}

/// A set of keys made of ranges that neither touch nor overlap, by their first key. The second bound is included when
/// the flag says so, which only single keys need.
#[derive(Default)]
struct Intervals<'a> {
    by_start: BTreeMap<&'a [u8], Bound<'a>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Bound<'a> {
    key: &'a [u8],
    is_included: bool,
}

impl Bound<'_> {
    /// Whether a key at or behind the start is within.
    fn covers(self, key: &[u8]) -> bool {
        key < self.key || self.is_included && key == self.key
    }
}

impl<'a> Intervals<'a> {
    fn insert(&mut self, key: &'a [u8], range_end: &'a [u8]) {
        if range_end.is_empty() {
            self.insert_bound(key, Bound { key, is_included: true });
        } else if range_end > key {
            self.insert_bound(key, Bound { key: range_end, is_included: false });
        }
    }

    fn insert_bound(&mut self, mut start: &'a [u8], mut end: Bound<'a>) {
        if let Some((&before, &bound)) = self.by_start.range(..=start).next_back()
            && bound.key >= start
        {
            start = before;
            end = end.max(bound);
        }
        while let Some((&inside, &bound)) = self.by_start.range(start..=end.key).next() {
            end = end.max(bound);
            self.by_start.remove(inside);
        }
        self.by_start.insert(start, end);
    }

    fn merge(&mut self, other: Self) {
        for (start, end) in other.by_start {
            self.insert_bound(start, end);
        }
    }

    fn cover_one_of(&self, keys: &BTreeSet<&[u8]>) -> bool {
        self.by_start.iter().any(|(start, end)| {
            let mut after = keys.range::<[u8], _>((std::ops::Bound::Included(*start), Unbounded));
            after.next().is_some_and(|key| end.covers(key))
        })
    }

    fn contains(&self, key: &[u8]) -> bool {
        self.by_start
            .range::<[u8], _>((Unbounded, std::ops::Bound::Included(key)))
            .next_back()
            .is_some_and(|(_, end)| end.covers(key))
    }
}

/// The first keys of all operations of a transaction, in both branches: of those that write, or else of those that read.
pub fn txn_keys(txn: &pb::TxnRequest, writes: bool) -> Vec<&[u8]> {
    let mut keys = Vec::new();
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Request::RequestPut(put)) if writes => keys.push(&*put.key),
            Some(Request::RequestDeleteRange(delete)) if writes => keys.push(&*delete.key),
            Some(Request::RequestRange(range)) if !writes => keys.push(&*range.key),
            Some(Request::RequestTxn(nested)) => keys.append(&mut txn_keys(nested, writes)),
            _ => {}
        }
    }
    keys
}

/// Whether the transaction need not go through the log: it holds only ranges, and other transactions of this kind.
pub fn is_read_only(request: &pb::TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|op| match &op.request {
        Some(Request::RequestRange(_)) => true,
        Some(Request::RequestTxn(nested)) => is_read_only(nested),
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => false,
    })
}

/// Whether a read-only transaction may be answered from local state: it has ranges, and all of them are serializable. One
/// with comparisons alone asks for no such thing.
pub fn is_serializable(request: &pb::TxnRequest) -> bool {
    if is_on(Mutant::CompareLocally) && !request.compare.is_empty() {
        return true;
    }
    let mut ops = request.success.iter().chain(&request.failure).peekable();
    ops.peek().is_some()
        && ops.all(|op| match &op.request {
            Some(Request::RequestRange(range)) => range.serializable,
            Some(Request::RequestTxn(nested)) => is_serializable(nested),
            Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => false,
        })
}

/// Estimated bytes that a request adds to the backend, compared with the quota. 0 always fits.
pub mod charge {
    use super::{Request, pb};

    /// Estimate for a lease grant.
    pub const LEASE_GRANT: u64 = 64;
    /// Estimate for a put, without its key and value.
    const PUT_OVERHEAD: u64 = 256;

    pub fn put(request: &pb::PutRequest) -> u64 {
        PUT_OVERHEAD + request.key.len() as u64 + request.value.len() as u64
    }

    /// The larger of the two branches, nested transactions included.
    pub fn txn(request: &pb::TxnRequest) -> u64 {
        ops(&request.success).max(ops(&request.failure))
    }

    fn ops(ops: &[pb::RequestOp]) -> u64 {
        ops.iter()
            .map(|op| match &op.request {
                Some(Request::RequestPut(inner)) => put(inner),
                Some(Request::RequestTxn(inner)) => txn(inner),
                Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => 0,
            })
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put_op(key: &str) -> pb::RequestOp {
        let put = pb::PutRequest { key: key.as_bytes().to_vec().into(), ..Default::default() };
        pb::RequestOp { request: Some(Request::RequestPut(put)) }
    }

    fn delete_op(key: &str, end: &str) -> pb::RequestOp {
        let delete = pb::DeleteRangeRequest {
            key: key.as_bytes().to_vec().into(),
            range_end: end.as_bytes().to_vec().into(),
            prev_kv: false,
        };
        pb::RequestOp { request: Some(Request::RequestDeleteRange(delete)) }
    }

    fn nested(success: Vec<pb::RequestOp>, failure: Vec<pb::RequestOp>) -> pb::RequestOp {
        let txn = pb::TxnRequest { compare: Vec::new(), success, failure };
        pb::RequestOp { request: Some(Request::RequestTxn(txn)) }
    }

    fn check(success: Vec<pb::RequestOp>) -> Result<(), Rejection> {
        txn(&pb::TxnRequest { compare: Vec::new(), success, failure: Vec::new() }, 128)
    }

    const DUPLICATE: Result<(), Rejection> = Err(Rejection::DuplicateKey);

    #[test]
    fn a_key_is_put_once_per_branch() {
        assert_eq!(check(vec![put_op("a"), put_op("b")]), Ok(()));
        assert_eq!(check(vec![put_op("a"), put_op("a")]), DUPLICATE);
        assert_eq!(check(vec![nested(vec![put_op("a")], vec![]), put_op("a")]), DUPLICATE);
        assert_eq!(check(vec![nested(vec![put_op("a")], vec![put_op("a")])]), Ok(()));
        let siblings = vec![nested(vec![put_op("a")], vec![]), nested(vec![], vec![put_op("a")])];
        assert_eq!(check(siblings), DUPLICATE);
    }

    #[test]
    fn a_delete_covers_puts_of_its_level_and_below() {
        assert_eq!(check(vec![put_op("b"), delete_op("a", "c")]), DUPLICATE);
        assert_eq!(check(vec![put_op("c"), delete_op("a", "c")]), Ok(()));
        assert_eq!(check(vec![delete_op("a", "")]), Ok(()));
        assert_eq!(check(vec![put_op("a"), delete_op("a", "")]), DUPLICATE);
        assert_eq!(check(vec![put_op("b"), delete_op("b", "\0")]), Ok(()));
        assert_eq!(check(vec![put_op("b"), delete_op("c", "a")]), Ok(()));
        assert_eq!(check(vec![put_op("b"), nested(vec![delete_op("b", "")], vec![])]), DUPLICATE);
        assert_eq!(check(vec![delete_op("b", ""), nested(vec![put_op("b")], vec![])]), DUPLICATE);
        assert_eq!(check(vec![delete_op("a", "c"), delete_op("b", "d"), put_op("d")]), Ok(()));
        assert_eq!(check(vec![delete_op("b", "d"), delete_op("a", "c"), put_op("c")]), DUPLICATE);
    }

    #[test]
    fn a_nested_put_and_a_nested_delete_of_its_key_are_refused_in_both_orders() {
        let put = || nested(vec![put_op("k")], vec![]);
        let delete = |from, to| nested(vec![], vec![delete_op(from, to)]);
        for (from, to) in [("k", ""), ("a", "z"), ("k", "l")] {
            assert_eq!(check(vec![put(), delete(from, to)]), DUPLICATE);
            assert_eq!(check(vec![delete(from, to), put()]), DUPLICATE);
        }
        for (from, to) in [("j", ""), ("l", ""), ("a", "k"), ("k\0", "z")] {
            assert_eq!(check(vec![put(), delete(from, to)]), Ok(()));
            assert_eq!(check(vec![delete(from, to), put()]), Ok(()));
        }
        let either = nested(vec![put_op("k")], vec![delete_op("k", "")]);
        assert_eq!(check(vec![either]), Ok(()));
    }

    #[test]
    fn nested_transactions_share_the_limit_of_their_parent() {
        let inner = nested(vec![put_op("a"), put_op("b")], vec![]);
        let outer = pb::TxnRequest { success: vec![inner], ..Default::default() };
        assert_eq!(txn(&outer, 3), Ok(()));
        assert_eq!(txn(&outer, 2), Err(Rejection::TooManyOps { limit: 2 }));
        let empty = pb::TxnRequest { success: vec![nested(vec![], vec![])], ..Default::default() };
        assert_eq!(txn(&empty, 1), Ok(()));
    }

    #[test]
    fn an_operation_must_be_set_and_name_a_key() {
        assert_eq!(check(vec![pb::RequestOp { request: None }]), Err(Rejection::KeyNotFound));
        assert_eq!(check(vec![put_op("")]), Err(Rejection::EmptyKey));
        let compare =
            pb::TxnRequest { compare: vec![pb::Compare::default()], ..Default::default() };
        assert_eq!(txn(&compare, 128), Err(Rejection::EmptyKey));
    }

    #[test]
    fn a_transaction_is_charged_for_its_larger_branch() {
        let txn = pb::TxnRequest {
            compare: Vec::new(),
            success: vec![put_op("a"), delete_op("b", "")],
            failure: vec![nested(vec![put_op("abc"), put_op("abcd")], vec![])],
        };
        assert_eq!(charge::txn(&txn), 256 + 3 + 256 + 4);
        let deletes = pb::TxnRequest { success: vec![delete_op("b", "")], ..Default::default() };
        assert_eq!(charge::txn(&deletes), 0);
    }

    #[test]
    fn read_only_transactions_are_recognised() {
        let range = |serializable| pb::RequestOp {
            request: Some(Request::RequestRange(pb::RangeRequest {
                serializable,
                ..Default::default()
            })),
        };
        let read = |ops| {
            let txn = pb::TxnRequest { success: ops, ..Default::default() };
            assert!(is_read_only(&txn));
            is_serializable(&txn)
        };
        assert!(read(vec![range(true)]) && read(vec![nested(vec![range(true)], vec![])]));
        // Only comparisons, maybe; and one range that may not be old.
        assert!(!read(vec![]) && !read(vec![range(true), nested(vec![], vec![])]));
        assert!(!read(vec![range(false)]) && !read(vec![nested(vec![], vec![range(false)])]));
        for write in [put_op("a"), delete_op("a", "")] {
            let txn = pb::TxnRequest { failure: vec![write.clone()], ..Default::default() };
            assert!(!is_read_only(&txn));
            let txn = pb::TxnRequest { success: vec![nested(vec![], vec![write])], ..txn };
            assert!(!is_read_only(&txn));
        }
    }
}
