//! Encoder of watch responses. The parts that clients share are encoded once.
//!
//! A `WatchResponse` in gRPC's frame. Only the watch id differs between the clients of a range:
//!
//! ```text
//! 00 llll llll | 0a .. header | 10 .. watch id | 38 01 if a fragment follows | 5a .. event | 5a .. event …
//! ```

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use retcd_api::etcdserverpb::watch_create_request::FilterType;
use retcd_api::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use retcd_api::mvccpb::Event;
use retcd_api::mvccpb::event::EventType;
use retcd_http_server::grpc::{FRAME_PREFIX_BYTES, frame_prefix};

/// Responses of this size and above are split for watchers that ask for fragments. The same as on a member with default flags:
/// `--max-request-bytes` plus 512 KiB.
const FRAGMENT_BYTES: usize = 2 << 20;
/// No client reads longer messages.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

const HEADER_TAG: u8 = 1 << 3 | 2;
const WATCH_ID_TAG: u8 = 2 << 3;
/// Tag and the byte 1: `WatchResponse.fragment = true`.
const FRAGMENT_FIELD: [u8; 2] = [7 << 3, 1];
const EVENT_TAG: u8 = 11 << 3 | 2;

/// The filters and options of a watch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each one is an option of the request")]
pub(super) struct Options {
    pub(super) prev_kv: bool,
    pub(super) no_put: bool,
    pub(super) no_delete: bool,
    pub(super) progress: bool,
    pub(super) fragment: bool,
}

impl Options {
    pub(super) fn of(request: &WatchCreateRequest) -> Self {
        let has = |filter: FilterType| request.filters.contains(&i32::from(filter));
        Options {
            prev_kv: request.prev_kv,
            no_put: has(FilterType::Noput),
            no_delete: has(FilterType::Nodelete),
            progress: request.progress_notify,
            fragment: request.fragment,
        }
    }

    fn wants(self, event: &Event) -> bool {
        match event.r#type() {
            EventType::Put => !self.no_put,
            EventType::Delete => !self.no_delete,
        }
    }
}

/// The events of one upstream response. Never empty, and a revision is never split across batches.
pub(super) struct Batch {
    events: Vec<Event>,
    header: Vec<u8>,
    /// The lazily encoded events: `[0]` without previous values, `[1]` with them.
    encoded: [Option<Encoded>; 2],
}

struct Encoded {
    bytes: Vec<u8>,
    /// Where each event ends in `bytes`.
    ends: Vec<usize>,
}

/// A batch in compact form, kept for watchers that join later.
pub(super) struct Kept {
    pub(super) last_revision: i64,
    /// A `WatchResponse` with header and events.
    message: Box<[u8]>,
}

impl Batch {
    /// `None` without events.
    pub(super) fn new(header: Option<ResponseHeader>, events: Vec<Event>) -> Option<Self> {
        events.first()?;
        let header = header.unwrap_or_default();
        let mut bytes = vec![HEADER_TAG];
        header.encode_length_delimited(&mut bytes).expect("a vector grows");
        Some(Batch { events, header: bytes, encoded: [None, None] })
    }

    pub(super) fn last_revision(&self) -> i64 {
        self.events.last().map_or(0, revision)
    }

    /// Appends the answer for one watcher: the events that it wants, of revision `from` and above. Returns how many.
    pub(super) fn put(
        &mut self,
        out: &mut BytesMut,
        watch_id: i64,
        from: i64,
        options: Options,
    ) -> usize {
        let Batch { events, header, encoded } = self;
        let encoded = encoded[usize::from(options.prev_kv)]
            .get_or_insert_with(|| Encoded::new(events, options.prev_kv));
        let is_whole = from <= revision(&events[0]) && !options.no_put && !options.no_delete;
        let limit = if options.fragment { FRAGMENT_BYTES } else { MESSAGE_BYTES_MAX };
        if is_whole && header.len() + encoded.bytes.len() + WATCH_ID_BYTES_MAX < limit {
            put_message(out, header, watch_id, false, &[&encoded.bytes]);
            return events.len();
        }
        let wanted = events.iter().enumerate();
        let wanted = wanted.filter(|(_, event)| revision(event) >= from && options.wants(event));
        let parts: Vec<&[u8]> = wanted.map(|(position, _)| encoded.event(position)).collect();
        let mut rest = &parts[..];
        while !rest.is_empty() {
            let (fragment, later) = rest.split_at(fitting(rest, limit - header.len()));
            put_message(out, header, watch_id, !later.is_empty(), fragment);
            rest = later;
        }
        parts.len()
    }

    /// Converts the batch to its compact form. `prev_kv`: retain the previous values that the cluster sent.
    pub(super) fn keep(mut self, prev_kv: bool) -> Kept {
        let events = &self.events;
        let encoded =
            self.encoded[usize::from(prev_kv)].get_or_insert_with(|| Encoded::new(events, prev_kv));
        let message = [&self.header[..], &encoded.bytes].concat().into();
        Kept { last_revision: self.last_revision(), message }
    }
}

impl Kept {
    pub(super) fn bytes(&self) -> usize {
        self.message.len() + size_of::<Kept>()
    }

    pub(super) fn batch(&self) -> Batch {
        let message = WatchResponse::decode(Bytes::copy_from_slice(&self.message));
        let message = message.expect("it was encoded here");
        Batch::new(message.header, message.events).expect("only batches with events are kept")
    }
}

impl Encoded {
    fn new(events: &[Event], prev_kv: bool) -> Self {
        let (mut bytes, mut ends) = (Vec::new(), Vec::with_capacity(events.len()));
        for event in events {
            bytes.push(EVENT_TAG);
            let encoded = if prev_kv || event.prev_kv.is_none() {
                event.encode_length_delimited(&mut bytes)
            } else {
                let Event { r#type, kv, .. } = event.clone();
                Event { r#type, kv, prev_kv: None }.encode_length_delimited(&mut bytes)
            };
            encoded.expect("a vector grows");
            ends.push(bytes.len());
        }
        Encoded { bytes, ends }
    }

    fn event(&self, position: usize) -> &[u8] {
        let start = position.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start..self.ends[position]]
    }
}

/// The largest encoded watch id: a tag byte and a 10-byte varint.
const WATCH_ID_BYTES_MAX: usize = 11;

fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// How many of these events stay below `limit` bytes together; at least 1.
fn fitting(events: &[&[u8]], limit: usize) -> usize {
    let mut bytes = WATCH_ID_BYTES_MAX + FRAGMENT_FIELD.len();
    let fits = |event: &&&[u8]| {
        bytes += event.len();
        bytes < limit
    };
    events.iter().take_while(fits).count().max(1)
}

fn put_message(out: &mut BytesMut, header: &[u8], watch_id: i64, more: bool, events: &[&[u8]]) {
    let id = watch_id.cast_unsigned();
    let id_bytes = if id == 0 { 0 } else { 1 + encoded_len_varint(id) };
    let fragment_bytes = if more { FRAGMENT_FIELD.len() } else { 0 };
    let events_bytes: usize = events.iter().map(|event| event.len()).sum();
    let bytes = header.len() + id_bytes + fragment_bytes + events_bytes;
    out.reserve(FRAME_PREFIX_BYTES + bytes);
    out.put_slice(&frame_prefix(bytes));
    out.put_slice(header);
    if id != 0 {
        out.put_u8(WATCH_ID_TAG);
        encode_varint(id, out);
    }
    if more {
        out.put_slice(&FRAGMENT_FIELD);
    }
    for event in events {
        out.put_slice(event);
    }
}

#[cfg(test)]
mod tests {
    use retcd_api::mvccpb::KeyValue;
    use retcd_http_server::grpc::MessageReader;

    use super::*;

    fn event(revision: i64, r#type: EventType, value_bytes: usize) -> Event {
        let kv = KeyValue {
            key: "k".into(),
            value: vec![7; value_bytes].into(),
            mod_revision: revision,
            ..Default::default()
        };
        Event { r#type: r#type.into(), prev_kv: Some(kv.clone()), kv: Some(kv) }
    }

    fn batch(events: Vec<Event>) -> Batch {
        let header = ResponseHeader { revision: 9, member_id: 3, ..Default::default() };
        Batch::new(Some(header), events).unwrap()
    }

    fn answers(
        batch: &mut Batch,
        watch_id: i64,
        from: i64,
        options: Options,
    ) -> Vec<WatchResponse> {
        let mut out = BytesMut::new();
        let count = batch.put(&mut out, watch_id, from, options);
        let mut reader = MessageReader::new(usize::MAX, false);
        reader.push(out.freeze());
        let mut answers = Vec::new();
        while let Some(message) = reader.next_message().unwrap() {
            answers.push(WatchResponse::decode(message).unwrap());
        }
        assert_eq!(count, answers.iter().map(|answer| answer.events.len()).sum::<usize>());
        answers
    }

    fn revisions(answers: &[WatchResponse]) -> Vec<i64> {
        answers.iter().flat_map(|answer| &answer.events).map(revision).collect()
    }

    #[test]
    fn watchers_get_what_they_want_of_a_batch() {
        let events = vec![
            event(5, EventType::Put, 1),
            event(6, EventType::Delete, 0),
            event(7, EventType::Put, 1),
        ];
        let mut batch = batch(events.clone());
        let all = answers(&mut batch, 300, 0, Options { prev_kv: true, ..Options::default() });
        assert_eq!((all[0].watch_id, all[0].header.unwrap().revision), (300, 9));
        assert_eq!(all[0].events, events);
        let plain = answers(&mut batch, 0, 6, Options::default());
        assert_eq!((plain[0].watch_id, revisions(&plain)), (0, vec![6, 7]));
        assert!(plain[0].events.iter().all(|event| event.prev_kv.is_none()));
        let puts = answers(&mut batch, 1, 0, Options { no_delete: true, ..Options::default() });
        assert_eq!(revisions(&puts), [5, 7]);
        assert!(
            answers(&mut batch, 1, 7, Options { no_put: true, ..Options::default() }).is_empty()
        );
        let mut kept = batch.keep(true).batch();
        let again = answers(&mut kept, 300, 0, Options { prev_kv: true, ..Options::default() });
        assert_eq!(again, all);
    }

    #[test]
    fn large_answers_come_in_fragments_if_wanted() {
        let events =
            (1..=5).map(|revision| event(revision, EventType::Put, FRAGMENT_BYTES / 2 - 100));
        let mut batch = batch(events.collect());
        let options = Options { fragment: true, ..Options::default() };
        let fragments = answers(&mut batch, 7, 2, options);
        let more: Vec<bool> = fragments.iter().map(|answer| answer.fragment).collect();
        assert_eq!((more, revisions(&fragments)), (vec![true, false], vec![2, 3, 4, 5]));
        assert_eq!(answers(&mut batch, 7, 2, Options::default()).len(), 1);
    }
}
