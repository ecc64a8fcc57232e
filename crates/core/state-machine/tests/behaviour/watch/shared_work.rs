//! Work that watchers share is done once. The tests count reads, wake-ups and bytes.

use std::sync::Arc;
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use retcd_api::etcdserverpb::watch_request::RequestUnion;
use retcd_api::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest};
use retcd_api::mvccpb::Event;
use retcd_state_machine::watch::{Config, Hub, Router, StreamId, Topic};

use super::client::Reader;
use super::store::{Op, Store};

fn hub(store: &Store) -> Hub {
    let config = Config {
        cluster_id: 1,
        member_id: 2,
        fragment_bytes: 50_000,
        stream_buffer_bytes: 100_000,
        hub_buffer_bytes: usize::MAX,
    };
    Hub::new(config, store.current)
}

fn range(start: u8, end: u8) -> WatchCreateRequest {
    let range_end = if end > start { vec![end] } else { Vec::new() };
    WatchCreateRequest {
        key: vec![start].into(),
        range_end: range_end.into(),
        ..Default::default()
    }
}

fn watch(hub: &mut Hub, store: &Store, create: WatchCreateRequest) -> StreamId {
    let stream = hub.open_stream(Duration::MAX, Duration::ZERO);
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    hub.request(stream, request, store).unwrap();
    stream
}

fn events(hub: &mut Hub, store: &Store, stream: StreamId) -> Vec<Event> {
    let (mut reader, mut events) = (Reader::default(), Vec::new());
    while hub.catch_up(store, 100).unwrap() || hub.output_len(stream) > 0 {
        let peeked = [0..7, 7..30_000].map(|part| hub.peek_output(stream, part)).concat();
        let output = hub.take_output(stream, 30_000).unwrap_or_default();
        assert!(peeked.starts_with(&output));
        events.extend(reader.read(&output).into_iter().flat_map(|response| response.events));
    }
    events
}

fn put(key: u8, len: usize) -> Op {
    Op::Put(vec![key], (0..=250).cycle().take(len).collect())
}

#[test]
fn watches_that_resume_one_after_another_share_a_pass_over_the_history() {
    let mut store = Store::new();
    (0..50_000).for_each(|_| store.apply(&[put(1, 1)]));
    store.apply(&[put(2, 1)]);
    let (mut hub, mut streams) = (hub(&store), Vec::new());
    for start_revision in 2..1002 {
        streams.push(watch(&mut hub, &store, WatchCreateRequest { start_revision, ..range(2, 3) }));
        if start_revision % 100 == 0 {
            hub.catch_up(&store, 1000).unwrap();
        }
    }
    assert!(streams.into_iter().all(|stream| events(&mut hub, &store, stream).len() == 1));
    assert!(store.reads.get() < 80, "{} reads of 50 slices", store.reads.get());
}

#[test]
fn a_large_revision_takes_its_memory_once() {
    for revision in [vec![put(1, 1_000_000)], (1..=100).map(|key| put(key, 10_000)).collect()] {
        let mut store = Store::new();
        let mut hub = hub(&store);
        let streams: Vec<_> =
            (101..151).map(|end| watch(&mut hub, &store, range(1, end))).collect();
        store.apply(&revision);
        hub.advance(&store).unwrap();
        assert!((1_000_000..1_100_000).contains(&hub.counters().pending_bytes));
        hub.close_stream(streams[0]);
        for stream in &streams[1..] {
            assert_eq!(events(&mut hub, &store, *stream).len(), revision.len());
        }
        assert_eq!(hub.counters().pending_bytes, 0);
    }
}

#[test]
fn a_hub_sleeps_through_other_keys_and_their_compaction() {
    let mut store = Store::new();
    let router = Arc::new(Router::new(2, store.current));
    let mut hub = hub(&store).routed_by(router.clone(), 1);
    let stream = watch(&mut hub, &store, range(2, 0));
    for _ in 0..10 {
        store.apply(&[put(1, 1), put(3, 1)]);
        assert!(router.route(&store).is_empty());
    }
    store.compact(store.current);
    store.tail = store.current;
    store.apply(&[put(2, 1)]);
    assert_eq!(router.route(&store), [1]);
    hub.advance(&store).unwrap();
    assert_eq!(events(&mut hub, &store, stream).len(), 1);
}

#[test]
fn a_hub_that_awaits_the_revision_of_a_read_is_woken_by_any_key() {
    let mut store = Store::new();
    let router = Arc::new(Router::new(1, store.current));
    let mut hub = hub(&store).routed_by(router.clone(), 0);
    let stream =
        watch(&mut hub, &store, WatchCreateRequest { progress_notify: true, ..range(2, 3) });
    let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    hub.request(stream, WatchRequest { request_union }, &store).unwrap();
    hub.note_read(Topic::of(&[2]), store.current + 1);
    hub.advance(&store).unwrap();
    store.apply(&[put(1, 1)]);
    assert_eq!(router.route(&store), [0]);
}

#[derive(Debug, Clone)]
enum Step {
    Write(Vec<(u8, usize)>),
    Route,
    Wake(usize),
    Watch { hub: usize, keys: (u8, u8), back: i64, fragment: bool },
    Close(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let len = prop::sample::select(vec![0, 1, 100, 5000, 20_000]);
    let watch = (0..3_usize, (1..9_u8, 0..9_u8), -2..6_i64, any::<bool>());
    prop_oneof![
        4 => vec((1..9_u8, len), 1..4).prop_map(Step::Write),
        3 => Just(Step::Route),
        3 => (0..3_usize).prop_map(Step::Wake),
        2 => watch.prop_map(|(hub, keys, back, fragment)| Step::Watch { hub, keys, back, fragment }),
        1 => (0..4_usize).prop_map(Step::Close),
    ]
}

proptest! {
    #[test]
    fn hubs_that_advance_only_when_woken_deliver_every_event(
        steps in vec(step(), 1..60),
        slice in 1..20_usize,
    ) {
        check_routed_hubs(steps, slice);
    }
}

fn check_routed_hubs(steps: Vec<Step>, slice: usize) {
    let mut store = Store::new();
    store.slice = slice;
    let router = Arc::new(Router::new(3, store.current));
    let mut hubs = [0, 1, 2].map(|number| hub(&store).routed_by(router.clone(), number));
    let (mut is_woken, mut watches) = ([false; 3], Vec::new());
    for step in steps.into_iter().chain([Step::Route]).chain((0..3).map(Step::Wake)) {
        match step {
            Step::Write(puts) => {
                let op = |(key, len)| if len == 0 { Op::Delete(vec![key]) } else { put(key, len) };
                store.apply(&puts.into_iter().map(op).collect::<Vec<_>>());
            }
            Step::Route => router.route(&store).into_iter().for_each(|hub| is_woken[hub] = true),
            Step::Wake(hub) if std::mem::take(&mut is_woken[hub]) => {
                hubs[hub].advance(&store).unwrap();
            }
            Step::Watch { hub, keys: (start, end), back, fragment } => {
                let start_revision = (store.current - back).max(1);
                let create = WatchCreateRequest {
                    start_revision,
                    fragment,
                    prev_kv: back > 2,
                    ..range(start, end)
                };
                let stream = watch(&mut hubs[hub], &store, create);
                watches.push((hub, stream, start..end.max(start + 1), start_revision));
            }
            Step::Close(at) if at < watches.len() => {
                let (hub, stream, ..) = watches.remove(at);
                hubs[hub].close_stream(stream);
            }
            Step::Wake(_) | Step::Close(_) => {}
        }
    }
    for (hub, stream, keys, start) in watches {
        let expected =
            store.log.iter().filter(|it| it.revision.main >= start && keys.contains(&it.key()[0]));
        let found = events(&mut hubs[hub], &store, stream);
        assert_eq!(found.len(), expected.clone().count());
        for (kv, record) in found.into_iter().filter_map(|event| event.kv).zip(expected) {
            assert_eq!((&kv.key[..], kv.mod_revision), (record.key(), record.revision.main));
            assert!(record.is_tombstone || prost::Message::encode_to_vec(&kv) == *record.kv);
        }
    }
    assert!(hubs.iter().all(|hub| hub.counters().pending_bytes == 0));
}
