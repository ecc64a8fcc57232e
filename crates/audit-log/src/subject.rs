//! [`Subject`]: the keys, names and ids that a call refers to, borrowed from its encoded request.

use bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use retcd_state_machine::mvcc::KeyRange;
use retcd_telemetry::metrics::is_read_only_txn;
use retcd_telemetry::rpc::{Effect, Rpc};

use crate::line::TEXT_BYTES_MAX;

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
    pub(crate) names: Vec<&'a [u8]>,
    /// The field name and the ID of a lease or a member.
    pub(crate) id: Option<(&'static str, u64)>,
    /// Which branch a transaction has taken.
    pub(crate) succeeded: Option<bool>,
    /// A transaction's operation on each range, as a field number of `RequestOp`.
    pub(crate) operations: Vec<u8>,
    /// How many ranges [`truncate`](Self::truncate) has removed.
    pub(crate) omitted: u32,
}

impl<'a> Subject<'a> {
    /// Parses a call. `answer` is the response without its header. The field numbers are those in `proto/`.
    pub fn of(rpc: Rpc, request: &'a [u8], answer: Option<&[u8]>) -> Self {
        let names = |numbers: &[u32]| numbers.iter().map(|field| bytes(request, *field)).collect();
        let none = Subject::default();
        match rpc {
            Rpc::Put | Rpc::History | Rpc::Unlock => Subject::of_range(bytes(request, 1), b""),
            Rpc::Range | Rpc::RangeStream | Rpc::DeleteRange | Rpc::Watch => {
                Subject::of_range(bytes(request, 1), bytes(request, 2))
            }
            Rpc::Lock
            | Rpc::Campaign
            | Rpc::Leader
            | Rpc::Observe
            | Rpc::Children
            | Rpc::Usage
            | Rpc::Search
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
            let (mut key, mut end) = Range::default();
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
                self.operations.push(kind);
            }
        }
    }

    /// Keeps the first range, and as many others as fit into `bytes_max`.
    #[inline]
    pub fn truncate(&mut self, bytes_max: usize) {
        /// The JSON overhead per range: quotes, commas and the operation's name.
        const RANGE_BYTES: usize = 16;
        let mut bytes = 0;
        let is_over = |(key, end): &Range<'_>| {
            bytes += RANGE_BYTES + key.len().min(TEXT_BYTES_MAX) + end.len().min(TEXT_BYTES_MAX);
            bytes > bytes_max
        };
        if let Some(kept) = self.others.iter().position(is_over) {
            self.omitted = u32::try_from(self.others.len() - kept).unwrap_or(u32::MAX);
            self.others.truncate(kept);
            self.operations.truncate(1 + kept);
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
        let overlaps = |prefix: &[u8], (key, end): Range<'_>| {
            key.starts_with(prefix)
                || KeyRange::new(key, end).contains(prefix)
                || self.is_prefix && prefix.starts_with(key)
        };
        let is_concerned =
            |prefix: &String| self.ranges().any(|range| overlaps(prefix.as_bytes(), range));
        prefixes.is_empty() || self.first.is_none() || prefixes.iter().any(is_concerned)
    }
}

#[derive(Debug, PartialEq)]
enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
    Other,
}

/// Iterates over the fields of an encoded protobuf message, up to the first malformed field.
struct Fields<'a>(&'a [u8]);

impl<'a> Iterator for Fields<'a> {
    type Item = (u32, Value<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        // Most fields have a number below 16 and fewer than 16,384 bytes.
        let (tag, len, rest) = match *self.0 {
            [] => return None,
            [tag @ 8..128, len @ ..128, ref rest @ ..] => (tag, usize::from(len), rest),
            [tag @ 8..128, low, high @ ..128, ref rest @ ..] => {
                (tag, usize::from(low & 127) | usize::from(high) << 7, rest)
            }
            _ => return self.next_slow(),
        };
        if tag & 7 != WireType::LengthDelimited as u8 {
            return self.next_slow();
        }
        let (bytes, rest) = rest.split_at_checked(len)?;
        self.0 = rest;
        Some((u32::from(tag >> 3), Value::Bytes(bytes)))
    }
}

impl<'a> Fields<'a> {
    fn next_slow(&mut self) -> Option<(u32, Value<'a>)> {
        let (field, wire_type) = decode_key(&mut self.0).ok()?;
        let value = match wire_type {
            WireType::Varint => Value::Number(decode_varint(&mut self.0).ok()?),
            WireType::LengthDelimited => {
                let len = usize::try_from(decode_varint(&mut self.0).ok()?).ok()?;
                Value::Bytes(self.0.split_off(..len)?)
            }
            other => {
                skip_field(other, field, &mut self.0, DecodeContext::default()).ok()?;
                Value::Other
            }
        };
        Some((field, value))
    }
}

/// The value of a bytes field. As in the decoder, the last occurrence counts.
fn bytes(message: &[u8], wanted: u32) -> &[u8] {
    bytes_or(message, wanted, b"")
}

/// A bytes field of a nested message. As in the decoder, all occurrences of that message are merged.
fn nested(message: &[u8], outer: u32, inner: u32) -> &[u8] {
    Fields(message).fold(b"", |found, (field, value)| match value {
        Value::Bytes(part) if field == outer => bytes_or(part, inner, found),
        _ => found,
    })
}

fn bytes_or<'a>(message: &'a [u8], wanted: u32, default: &'a [u8]) -> &'a [u8] {
    Fields(message).fold(default, |found, (field, value)| match value {
        Value::Bytes(bytes) if field == wanted => bytes,
        _ => found,
    })
}

fn number(message: &[u8], wanted: u32) -> u64 {
    Fields(message).fold(0, |found, (field, value)| match value {
        Value::Number(number) if field == wanted => number,
        _ => found,
    })
}

#[cfg(test)]
mod tests {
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

    #[test]
    fn the_fast_path_agrees_with_the_slow_path() {
        let mut message = vec![0; 700];
        for (tag, low) in (0..=255).flat_map(|tag| (0..=255).map(move |low| (tag, low))) {
            for high in [0, 1, 127, 128] {
                message[..3].copy_from_slice(&[tag, low, high]);
                let (mut short, mut long) = (Fields(&message), Fields(&message));
                let field = short.next();
                assert_eq!(field, long.next_slow());
                assert!(field.is_none() || short.0.len() == long.0.len());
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
