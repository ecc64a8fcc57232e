//! [`Subject`]: the keys, names and ids that a call refers to, borrowed from its encoded request.

use std::collections::BTreeSet;

use bytes::Bytes;
use retcd_routes::{Effect, Rpc};
use retcd_state_machine::mvcc::KeyRange;
use retcd_telemetry::metrics::is_read_only_txn;

use crate::fields::{Fields, Value, bytes, bytes_or, nested, number, number_or};
use crate::text::TEXT_BYTES_MAX;

/// The maximum key bytes per line, before escaping.
pub const KEYS_BYTES_MAX: usize = 32 << 10;
/// The field number of a range in `RequestOp`.
const GET: u8 = 1;

/// Deeper transactions are refused before they are served.
const TXN_LEVELS_MAX: usize = 64;

/// The effect of a call, which for two methods depends on the request.
#[inline]
pub(crate) fn effect(rpc: Rpc, request: &Bytes) -> Effect {
    match rpc {
        Rpc::Txn if is_read_only_txn(request) => Effect::Read,
        // The action is GET.
        Rpc::Alarm if number(request, 1) == 0 => Effect::Read,
        _ => rpc.effect(),
    }
}

/// A request's `key` and `range_end`.
type Range<'a> = (&'a [u8], &'a [u8]);

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Subject<'a> {
    /// Most calls have a single range, which needs no allocation.
    first: Option<Range<'a>>,
    others: Vec<Range<'a>>,
    /// The key is a prefix.
    is_prefix: bool,
    /// Names of users and roles, or URLs of members.
    pub names: Vec<&'a [u8]>,
    /// The field name and the ID of a lease or a member.
    pub(crate) id: Option<(&'static str, u64)>,
    /// Which branch a transaction has taken.
    pub(crate) succeeded: Option<bool>,
    /// A transaction's operation on each range.
    pub(crate) operations: Vec<Operation>,
    /// How many ranges [`truncate`](Self::truncate) has removed.
    pub(crate) omitted: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Operation {
    /// A field number of `RequestOp`.
    pub(crate) field: u8,
    /// 0 unless this is a put with a lease.
    pub(crate) lease: u64,
    /// A put with `ignore_lease`.
    pub(crate) keeps_lease: bool,
}

impl<'a> Subject<'a> {
    pub(crate) const NONE: Self = Subject {
        first: None,
        others: Vec::new(),
        is_prefix: false,
        names: Vec::new(),
        id: None,
        succeeded: None,
        operations: Vec::new(),
        omitted: 0,
    };

    /// Parses a call. `answer` is the response without its header. The field numbers are those in `proto/`.
    pub fn of(rpc: Rpc, request: &'a [u8], answer: Option<&[u8]>) -> Self {
        let names = |numbers: &[u32]| numbers.iter().map(|field| bytes(request, *field)).collect();
        let none = Subject::default();
        let lease = |field| Some(("lease", number(request, field))).filter(|(_, id)| *id != 0);
        match rpc {
            Rpc::Put => Subject { id: lease(3), ..Subject::of_range(bytes(request, 1), b"") },
            Rpc::History | Rpc::Unlock => Subject::of_range(bytes(request, 1), b""),
            Rpc::Range | Rpc::RangeStream | Rpc::DeleteRange | Rpc::Watch => {
                Subject::of_range(bytes(request, 1), bytes(request, 2))
            }
            Rpc::Lock | Rpc::Campaign => Subject {
                is_prefix: true,
                id: lease(2),
                ..Subject::of_range(bytes(request, 1), b"")
            },
            Rpc::Leader
            | Rpc::Observe
            | Rpc::Children
            | Rpc::Usage
            | Rpc::Search
            | Rpc::Changes
            | Rpc::Locks => {
                Subject { is_prefix: true, ..Subject::of_range(bytes(request, 1), b"") }
            }
            Rpc::Proclaim | Rpc::Resign => Subject::of_range(nested(request, 1, 2), b""),
            Rpc::Txn => {
                let mut subject =
                    Subject { succeeded: answer.map(|answer| number(answer, 2) != 0), ..none };
                subject.add_txn(request, answer, TXN_LEVELS_MAX);
                subject
            }
            Rpc::LeaseGrant => {
                Subject { id: Some(("lease", number(answer.unwrap_or(request), 2))), ..none }
            }
            Rpc::LeaseRevoke | Rpc::LeaseTimeToLive => {
                Subject { id: Some(("lease", number(request, 1))), ..none }
            }
            Rpc::MemberRemove
            | Rpc::MemberUpdate
            | Rpc::MemberPromote
            | Rpc::MoveLeader
            | Rpc::TransferLeadership => {
                Subject { id: Some(("member", number(request, 1))), ..none }
            }
            Rpc::MemberAdd
            | Rpc::AddObserver
            | Rpc::Authenticate
            | Rpc::UserAdd
            | Rpc::UserGet
            | Rpc::UserDelete
            | Rpc::UserChangePassword
            | Rpc::RoleAdd
            | Rpc::RoleGet
            | Rpc::RoleDelete
            | Rpc::RoleGrantPermission
            | Rpc::RoleRevokePermission => Subject { names: names(&[1]), ..none },
            Rpc::UserGrantRole | Rpc::UserRevokeRole => Subject { names: names(&[1, 2]), ..none },
            Rpc::SetLimit => {
                let (user, prefix) = (nested(request, 1, 1), nested(request, 1, 2));
                Subject { names: vec![if user.is_empty() { prefix } else { user }], ..none }
            }
            _ => none,
        }
    }

    pub(crate) fn of_range(key: &'a [u8], end: &'a [u8]) -> Self {
        Subject { first: Some((key, end)), ..Subject::default() }
    }

    /// Adds the operations of the branch that was taken, or of both if that is not known.
    fn add_txn(&mut self, txn: &'a [u8], answer: Option<&[u8]>, levels: usize) {
        let succeeded = answer.map(|answer| number(answer, 2) != 0);
        let mut responses = Fields(answer.unwrap_or_default()).filter_map(|field| match field {
            (3, Value::Bytes(response)) => Some(response),
            _ => None,
        });
        for (field, op) in Fields(txn) {
            let is_taken =
                field == 2 && succeeded != Some(false) || field == 3 && succeeded != Some(true);
            let (true, Value::Bytes(op)) = (is_taken, op) else { continue };
            // The decoder merges the parts of an operation. Their common response fits no single part.
            let response = responses.next().filter(|_| Fields(op).nth(1).is_none());
            let ((mut key, mut end), mut lease, mut ignore_lease) = (Range::default(), 0, 0);
            for (kind, request) in Fields(op) {
                let (Ok(kind), Value::Bytes(request)) = (u8::try_from(kind), request) else {
                    continue;
                };
                end = match kind {
                    1 | 3 => bytes_or(request, 2, end),
                    2 => b"",
                    4 if levels > 0 => {
                        self.add_txn(request, response.map(|it| bytes(it, 4)), levels - 1);
                        continue;
                    }
                    _ => continue,
                };
                key = bytes_or(request, 1, key);
                self.add_range((key, end));
                lease = if kind == 2 { number_or(request, 3, lease) } else { 0 };
                ignore_lease = if kind == 2 { number_or(request, 6, ignore_lease) } else { 0 };
                self.operations.push(Operation {
                    field: kind,
                    lease,
                    keeps_lease: ignore_lease != 0,
                });
            }
        }
    }

    /// Shortens a transaction to about `bytes_max`, so that padding cannot hide why it is logged.
    ///
    /// One range of each prefix is kept in any case, and one write. The others are chosen in this
    /// order: writes under the prefixes, reads under them, other writes, other reads.
    #[inline]
    pub fn truncate(&mut self, bytes_max: usize, prefixes: &[String]) {
        if self.others.iter().copied().map(range_bytes).sum::<usize>() > bytes_max {
            self.keep_important(bytes_max, prefixes);
        }
    }

    #[cold]
    fn keep_important(&mut self, bytes_max: usize, prefixes: &[String]) {
        let ranges: Vec<_> = self.ranges().collect();
        let operations = std::mem::take(&mut self.operations);
        let is_under = |at: usize, prefix: &String| self.overlaps(prefix.as_bytes(), ranges[at]);
        let is_read = |at: usize| operations[at].field == GET;
        let mut order: Vec<_> = (0..ranges.len()).collect();
        order.sort_by_cached_key(|at| (!prefixes.iter().any(|it| is_under(*at, it)), is_read(*at)));
        let of_prefixes =
            prefixes.iter().filter_map(|it| order.iter().find(|at| is_under(**at, it)));
        let write = order.iter().find(|at| !is_read(**at)).or_else(|| order.first());
        let required = write.into_iter().chain(of_prefixes).map(|at| (*at, KEYS_BYTES_MAX));
        let (mut kept, mut bytes) = (BTreeSet::new(), 0);
        for (at, limit) in required.chain(order.iter().map(|at| (*at, bytes_max))) {
            let cost = if kept.is_empty() { 0 } else { range_bytes(ranges[at]) };
            if bytes + cost <= limit && kept.insert(at) {
                bytes += cost;
            }
        }
        self.omitted = u32::try_from(ranges.len() - kept.len()).unwrap_or(u32::MAX);
        (self.first, self.others) = (None, Vec::new());
        for at in kept {
            self.add_range(ranges[at]);
            self.operations.push(operations[at]);
        }
    }

    #[inline]
    pub(crate) fn add_range(&mut self, range: Range<'a>) {
        match self.first {
            None => self.first = Some(range),
            Some(_) => self.others.push(range),
        }
    }

    #[inline]
    pub fn ranges(&self) -> impl Iterator<Item = Range<'a>> {
        self.first.iter().chain(&self.others).copied()
    }

    /// Whether the call has no keys, or has keys under one of these prefixes. An empty list matches all keys.
    #[inline]
    pub fn concerns(&self, prefixes: &[String]) -> bool {
        let is_concerned =
            |prefix: &String| self.ranges().any(|range| self.overlaps(prefix.as_bytes(), range));
        prefixes.is_empty() || self.first.is_none() || prefixes.iter().any(is_concerned)
    }

    #[inline]
    fn overlaps(&self, prefix: &[u8], (key, end): Range<'_>) -> bool {
        key.starts_with(prefix)
            || KeyRange::new(key, end).contains(prefix)
            || self.is_prefix && prefix.starts_with(key)
    }
}

/// The size of a range in a line, before escaping.
fn range_bytes((key, end): Range<'_>) -> usize {
    /// Quotes, commas and the operation's name.
    const OVERHEAD: usize = 16;
    OVERHEAD + key.len().min(TEXT_BYTES_MAX) + end.len().min(TEXT_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message;
    use retcd_api::etcdserverpb::{self as pb, request_op::Request};

    use super::*;

    fn put(key: &'static str) -> pb::PutRequest {
        pb::PutRequest { key: key.into(), value: "secret".into(), ..Default::default() }
    }

    fn keys(rpc: Rpc, request: &[u8], answer: Option<&[u8]>) -> String {
        Subject::of(rpc, request, answer)
            .ranges()
            .map(|(key, _)| String::from_utf8_lossy(key))
            .collect()
    }

    #[test]
    fn a_transaction_is_about_the_branch_that_it_has_taken() {
        let op = |request| pb::RequestOp { request: Some(request) };
        let nested = pb::TxnRequest {
            failure: vec![op(Request::RequestPut(put("b")))],
            ..Default::default()
        };
        let success = vec![op(Request::RequestPut(put("a"))), op(Request::RequestTxn(nested))];
        let txn = pb::TxnRequest {
            compare: vec![],
            success,
            failure: vec![op(Request::RequestPut(put("c")))],
        };
        let taken = [Some(&b"\x10\x01"[..]), Some(b""), None]
            .map(|answer| keys(Rpc::Txn, &txn.encode_to_vec(), answer));
        assert_eq!(taken, ["ab", "c", "abc"]);
        // A put's response, and that of a nested transaction that has succeeded.
        let answer = b"\x10\x01\x1a\x02\x12\x00\x1a\x04\x22\x02\x10\x01";
        assert_eq!(keys(Rpc::Txn, &txn.encode_to_vec(), Some(answer)), "a");
    }

    #[test]
    fn a_request_cannot_show_another_key_than_it_writes() {
        // An unknown group between the two keys.
        let request = [
            put("decoy").encode_to_vec(),
            b"\x9b\x06\x9c\x06".to_vec(),
            put("real").encode_to_vec(),
        ]
        .concat();
        assert_eq!(pb::PutRequest::decode(&*request).unwrap().key, "real");
        assert_eq!(keys(Rpc::Put, &request, None), "real");
    }

    #[test]
    fn a_nested_message_in_several_parts_hides_no_key() {
        // A leader with the key k, then an empty leader.
        assert_eq!(keys(Rpc::Proclaim, b"\x0a\x03\x12\x01k\x0a\x00", None), "k");
        // One operation: a deletion from y to z, then its key a.
        let txn = b"\x12\x0d\x1a\x06\x0a\x01y\x12\x01z\x1a\x03\x0a\x01a";
        let merged =
            pb::DeleteRangeRequest { key: "a".into(), range_end: "z".into(), prev_kv: false };
        let decoded = pb::TxnRequest::decode(&txn[..]).unwrap();
        assert_eq!(decoded.success[0].request, Some(Request::RequestDeleteRange(merged)));
        assert!(Subject::of(Rpc::Txn, txn, None).concerns(&["m/".to_owned()]));
    }

    proptest! {
        #[test]
        fn a_shortened_line_keeps_the_keys_for_which_it_is_logged(
            ops in prop::collection::vec((0..8_u8, 0..1200_usize, prop::bool::weighted(0.1)), 1..80),
            bytes_max in prop_oneof![Just(1 << 10), Just(KEYS_BYTES_MAX)],
            filters: bool,
        ) {
            let prefixes = if filters { vec!["a".to_owned(), "b".to_owned()] } else { Vec::new() };
            let keys: Vec<_> = ops.iter().map(|(first, len, _)| vec![b'a' + first; 1 + len]).collect();
            let mut subject = Subject::default();
            for (lease, (key, (.., is_write))) in (0..).zip(keys.iter().zip(&ops)) {
                subject.add_range((key, b""));
                let field = GET + u8::from(*is_write);
                subject.operations.push(Operation { field, lease, keeps_lease: false });
            }
            let strongest = |subject: &Subject<'_>, prefix: &str| {
                let ops = subject.ranges().zip(&subject.operations);
                ops.filter(|((key, _), _)| key.starts_with(prefix.as_bytes())).map(|it| it.1.field).max()
            };
            let watched = if filters { &["", "a", "b"][..] } else { &[""] };
            let before: Vec<_> = watched.iter().map(|it| strongest(&subject, it)).collect();
            subject.truncate(bytes_max, &prefixes);
            let after: Vec<_> = watched.iter().map(|it| strongest(&subject, it)).collect();
            prop_assert_eq!(before, after);
            prop_assert_eq!(subject.ranges().count() + subject.omitted as usize, ops.len());
            prop_assert!(subject.ranges().map(range_bytes).sum::<usize>() < bytes_max + 3200);
            prop_assert!(subject.operations.is_sorted_by_key(|op| op.lease));
            for ((key, _), op) in subject.ranges().zip(&subject.operations) {
                prop_assert_eq!(key, &keys[usize::try_from(op.lease).unwrap()]);
            }
        }
    }

    #[test]
    fn a_range_concerns_the_prefixes_that_it_overlaps() {
        let concerns = |key: &str, end: &str| {
            Subject::of_range(key.as_bytes(), end.as_bytes()).concerns(&["m/".to_owned()])
        };
        assert!(
            concerns("m/a", "")
                && concerns("a", "z")
                && concerns("a", "\0")
                && concerns("m/z", "z")
        );
        assert!(!concerns("m", "") && !concerns("a", "m/") && !concerns("m0", "\0"));
    }
}
