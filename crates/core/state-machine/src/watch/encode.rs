//! Encoder of watch responses.
//!
//! A response is one gRPC message: a byte 0 (not compressed), its length as four bytes big endian, a `WatchResponse`.
//! Field numbers rise from the header (1) over the watch id (2) to the events (11):
//!
//! ```text
//! 00 llll llll | 0a .. header | 10 .. watch id | 38 01 if a fragment follows | 5a .. event | 5a .. event …
//!   per watcher    per revision    per watcher                                    per record
//! ```
//!
//! So header and events are encoded once, and copied for each watcher around its own few bytes. The `KeyValue` inside
//! an event is never decoded: it is copied as the store has it. Large values and large responses
//! are not copied, but shared by the streams.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use retcd_api::etcdserverpb::{ResponseHeader, WatchResponse};

use super::History;
use super::output::{Output, SharedBytes, SharedMemory};
use crate::backend::{Encoded, Failure};
use crate::mvcc::Record;

/// Values and responses of this size and above are shared.
const SHARED_BYTES_MIN: usize = 16 << 10;
/// The events of a revision may always take this much memory.
const UNCHECKED_BYTES: usize = 4 << 20;
/// Byte 0 and four bytes of length in front of every gRPC message.
const FRAME_BYTES: usize = 5;
/// Messages of this size and above are fragmented even if the watcher did not ask for it: no client reads longer ones,
/// and the frame could not hold their length.
pub(super) const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;
/// Tag byte and the byte 1: `WatchResponse.fragment = true`.
const FRAGMENT_FIELD: [u8; 2] = [7 << 3, 1];
const WATCH_ID_TAG: u8 = 2 << 3;
const EVENT_TAG: u8 = 11 << 3 | 2;
/// `Event.type = DELETE`.
const DELETE_FIELD: [u8; 2] = [1 << 3, 1];
const EVENT_KV_TAG: u8 = 2 << 3 | 2;
const EVENT_PREV_KV_TAG: u8 = 3 << 3 | 2;
const KEY_TAG: u8 = 1 << 3 | 2;
const CREATE_REVISION_TAG: u8 = 2 << 3;
const MOD_REVISION_TAG: u8 = 3 << 3;

/// The encoded header of a response, as its field 1.
#[derive(Debug)]
pub(super) struct Header {
    bytes: [u8; Header::BYTES_MAX],
    len: u8,
}

impl Header {
    /// Tag and length, then five numbers of a tag and at most ten bytes.
    const BYTES_MAX: usize = 2 + 5 * 11;

    pub(super) fn new(message: &ResponseHeader) -> Self {
        let ResponseHeader { cluster_id, member_id, revision, raft_term, leader_id } = *message;
        let mut bytes = [0; Header::BYTES_MAX];
        let mut rest = &mut bytes[2..];
        let numbers = [cluster_id, member_id, revision.cast_unsigned(), raft_term, leader_id];
        for (field, number) in (1..).zip(numbers) {
            if number != 0 {
                rest.put_u8(field << 3);
                put_varint(&mut rest, number);
            }
        }
        let body_len = Header::BYTES_MAX - 2 - rest.len();
        let short = u8::try_from(body_len).expect("a header has at most 57 bytes");
        bytes[..2].copy_from_slice(&[1 << 3 | 2, short]);
        Header { bytes, len: short + 2 }
    }

    fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

/// The position of an encoded event in the buffer of [`Events`].
pub(super) type Span = std::ops::Range<usize>;

/// The events of a run of records, each encoded when it is first needed.
#[derive(Debug, Default)]
pub(super) struct Events {
    /// The first part of the buffer, in adjacent pieces.
    shared: Vec<(Span, Arc<SharedBytes>)>,
    pub(super) memory: SharedMemory,
    /// The rest, from the position `base` on.
    bytes: Vec<u8>,
    base: usize,
    /// By record: the span without and the one with the previous value.
    spans: Vec<[Option<Span>; 2]>,
}

impl Events {
    /// Memory of the buffer that is kept for the next run.
    const KEPT_BYTES: usize = 1 << 20;

    pub(super) fn reset(&mut self, records: usize) {
        self.shared.clear();
        self.base = 0;
        self.bytes.clear();
        self.bytes.shrink_to(Events::KEPT_BYTES);
        self.spans.clear();
        self.spans.resize(records, [None, None]);
    }

    /// Appends the spans of the events of one revision. `positions` count from the first record
    /// since `reset`. Returns their size, or `None` and no span if they do not fit into the memory.
    #[inline]
    pub(super) fn add_revision(
        &mut self,
        (records, positions): (&[Record], &[u32]),
        prev_kv: bool,
        history: &impl History,
        spans: &mut Vec<Span>,
    ) -> Result<Option<usize>, Failure> {
        let (count, mut bytes) = (spans.len(), 0);
        // Other events are no larger than the records, which are in memory already.
        let mut check_at = if prev_kv { UNCHECKED_BYTES } else { usize::MAX };
        for position in positions.iter().map(|position| *position as usize) {
            let is_encoded = self.spans[position][usize::from(prev_kv)].is_some();
            if bytes >= check_at && !is_encoded {
                if !history.has_memory_for_events(bytes) {
                    spans.truncate(count);
                    return Ok(None);
                }
                check_at = bytes + Events::KEPT_BYTES;
            }
            let span = self.span(&records[position], position, prev_kv, history)?;
            bytes += span.len();
            spans.push(span);
            if self.bytes.len() >= Events::KEPT_BYTES / 2 {
                self.share_rest();
            }
        }
        Ok(Some(bytes))
    }

    /// The event of a record as a field of the response.
    fn span(
        &mut self,
        record: &Record,
        position: usize,
        prev_kv: bool,
        history: &impl History,
    ) -> Result<Span, Failure> {
        if let Some(span) = &self.spans[position][usize::from(prev_kv)] {
            return Ok(span.clone());
        }
        let previous = if prev_kv { previous_value(record, history)? } else { None };
        let start = self.base + self.bytes.len();
        self.put_event(record, previous.as_ref());
        let span = start..self.base + self.bytes.len();
        self.spans[position][usize::from(prev_kv)] = Some(span.clone());
        Ok(span)
    }

    /// Lets the streams share these events, if they are large together.
    pub(super) fn share(&mut self, spans: &[Span]) {
        if spans.iter().map(Span::len).sum::<usize>() >= SHARED_BYTES_MIN {
            self.share_rest();
        }
    }

    fn share_rest(&mut self) {
        if !self.bytes.is_empty() {
            self.push_shared(Bytes::copy_from_slice(&self.bytes));
            self.bytes.clear();
        }
    }

    fn push_shared(&mut self, bytes: Bytes) {
        let span = self.base..self.base + bytes.len();
        self.base = span.end;
        self.shared.push((span, self.memory.share(bytes)));
    }

    fn put_event(&mut self, record: &Record, previous: Option<&Encoded>) {
        let previous_len = previous.map_or(0, |previous| field_len(previous.len()));
        let out = &mut self.bytes;
        if record.is_tombstone {
            let kv_len = deleted_kv_len(record);
            put_prefix(out, EVENT_TAG, DELETE_FIELD.len() + field_len(kv_len) + previous_len);
            out.put_slice(&DELETE_FIELD);
            put_prefix(out, EVENT_KV_TAG, kv_len);
            put_deleted_kv(out, record);
        } else {
            put_prefix(out, EVENT_TAG, field_len(record.kv.len()) + previous_len);
            self.put_kv(EVENT_KV_TAG, &record.kv);
        }
        if let Some(previous) = previous {
            self.put_kv(EVENT_PREV_KV_TAG, previous);
        }
    }

    /// A large value stays in the store's buffer, which all hubs share.
    fn put_kv(&mut self, tag: u8, kv: &Encoded) {
        put_prefix(&mut self.bytes, tag, kv.len());
        if kv.len() < SHARED_BYTES_MIN {
            return self.bytes.put_slice(kv);
        }
        self.share_rest();
        self.push_shared(Bytes::from_owner(Arc::clone(kv)));
    }

    #[inline]
    fn write(&self, Span { start, end }: Span, out: &mut Output) {
        if start < self.base {
            let first = self.shared.partition_point(|(span, _)| span.end <= start);
            for (span, source) in self.shared[first..].iter().take_while(|it| it.0.start < end) {
                out.push_shared(
                    source,
                    start.saturating_sub(span.start)..end.min(span.end) - span.start,
                );
            }
        }
        if end > self.base {
            out.tail.put_slice(&self.bytes[start.saturating_sub(self.base)..end - self.base]);
        }
    }
}

/// The value before the revision of the record: as it was before the whole request, not before this operation in it.
fn previous_value(record: &Record, history: &impl History) -> Result<Option<Encoded>, Failure> {
    let main = record.revision.main;
    if !record.is_tombstone && create_revision(&record.kv) == main.cast_unsigned() {
        return Ok(None);
    }
    history.value_at(record.key(), main - 1)
}

/// Field 2 of an encoded `KeyValue`; 0 when it is absent.
fn create_revision(kv: &[u8]) -> u64 {
    let key_len = crate::mvcc::encoded_key(kv).len();
    match kv.get(1 + varint_len(key_len as u64) + key_len..) {
        Some([CREATE_REVISION_TAG, number @ ..]) => {
            prost::encoding::decode_varint(&mut &*number).unwrap_or(0)
        }
        _ => 0,
    }
}

/// The `KeyValue` of a DELETE event: the key, and the revision that deleted it.
fn put_deleted_kv(out: &mut Vec<u8>, record: &Record) {
    put_prefix(out, KEY_TAG, record.key().len());
    out.put_slice(record.key());
    out.put_u8(MOD_REVISION_TAG);
    put_varint(out, record.revision.main.cast_unsigned());
}

fn deleted_kv_len(record: &Record) -> usize {
    field_len(record.key().len()) + 1 + varint_len(record.revision.main.cast_unsigned())
}

/// A response with events for one watcher: parts of one buffer, in order.
#[derive(Debug, Clone, Copy)]
pub(super) struct EventResponse<'a> {
    pub(super) header: &'a Header,
    pub(super) events: &'a Events,
    pub(super) spans: &'a [Span],
}

impl EventResponse<'_> {
    /// Appends the response as one message, or in fragments when it is not smaller than `fragment_bytes`. Every
    /// fragment has at least one event, so an event that is larger than a fragment should be is sent alone.
    #[inline]
    pub(super) fn put(self, out: &mut Output, watch_id: i64, fragment_bytes: usize) {
        let len = self.message_len(watch_id, false);
        if len < fragment_bytes {
            return self.put_message(out, watch_id, false, len);
        }
        self.put_fragments(out, watch_id, fragment_bytes);
    }

    #[cold]
    fn put_fragments(self, out: &mut Output, watch_id: i64, fragment_bytes: usize) {
        let mut rest = self.spans;
        while !rest.is_empty() {
            let (spans, later) =
                rest.split_at(self.fragment_events(rest, watch_id, fragment_bytes));
            let (fragment, more) = (EventResponse { spans, ..self }, !later.is_empty());
            fragment.put_message(out, watch_id, more, fragment.message_len(watch_id, more));
            rest = later;
        }
    }

    /// How many of `spans` stay below `fragment_bytes` together; at least 1.
    fn fragment_events(self, spans: &[Span], watch_id: i64, fragment_bytes: usize) -> usize {
        let mut len = EventResponse { spans: &[], ..self }.message_len(watch_id, true);
        let fits = |span: &&Span| {
            len += span.len();
            len < fragment_bytes
        };
        spans.iter().take_while(fits).count().max(1)
    }

    fn message_len(self, watch_id: i64, more: bool) -> usize {
        let id_len = if watch_id == 0 { 0 } else { 1 + varint_len(watch_id.cast_unsigned()) };
        let fragment_len = if more { FRAGMENT_FIELD.len() } else { 0 };
        let events_len: usize = self.spans.iter().map(Span::len).sum();
        usize::from(self.header.len) + id_len + fragment_len + events_len
    }

    #[inline]
    fn put_message(self, output: &mut Output, watch_id: i64, more: bool, len: usize) {
        let out = &mut output.tail;
        put_frame(out, len);
        out.put_slice(self.header.as_bytes());
        if watch_id != 0 {
            out.put_u8(WATCH_ID_TAG);
            put_varint(out, watch_id.cast_unsigned());
        }
        if more {
            out.put_slice(&FRAGMENT_FIELD);
        }
        for adjacent in self.spans.chunk_by(|one, next| one.end == next.start) {
            self.events.write(adjacent[0].start..adjacent[adjacent.len() - 1].end, output);
        }
    }
}

/// Appends a response without events.
pub(super) fn put_control(out: &mut BytesMut, response: &WatchResponse) {
    put_frame(out, response.encoded_len());
    response.encode(out).expect("a growing buffer has room");
}

fn put_frame(out: &mut BytesMut, message_len: usize) {
    if message_len < SHARED_BYTES_MIN {
        out.reserve(FRAME_BYTES + message_len);
    }
    out.put_u8(0);
    out.put_u32(u32::try_from(message_len).expect("a message is smaller than 4 GiB"));
}

fn put_prefix(out: &mut Vec<u8>, tag: u8, len: usize) {
    out.put_u8(tag);
    put_varint(out, len as u64);
}

/// Tag, length and content of a field of `len` bytes.
fn field_len(len: usize) -> usize {
    1 + varint_len(len as u64) + len
}

fn varint_len(number: u64) -> usize {
    prost::encoding::encoded_len_varint(number)
}

#[inline]
fn put_varint(out: &mut impl BufMut, number: u64) {
    prost::encoding::encode_varint(number, out);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_what_prost_encodes() {
        const MAX: u64 = u64::MAX;
        for (cluster_id, member_id, revision, raft_term, leader_id) in
            [(0, 0, 0, 0, 0), (1, 2, 3, 4, 5), (MAX, MAX, i64::MAX, MAX, MAX), (300, 0, 1, 0, 2)]
        {
            let header = ResponseHeader { cluster_id, member_id, revision, raft_term, leader_id };
            let response = WatchResponse { header: Some(header), ..Default::default() };
            assert_eq!(Header::new(&header).as_bytes(), response.encode_to_vec());
        }
    }
}
