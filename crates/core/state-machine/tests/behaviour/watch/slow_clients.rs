//! Clients that do not read: together they hold no more memory than the hub may use, and they miss nothing.

use std::time::Duration;

use retcd_api::etcdserverpb::{WatchCreateRequest, WatchRequest, watch_request};
use retcd_state_machine::watch::{Config, Hub, StreamId};

use super::client::Reader;
use super::store::{Op, Store};

const HUB_BYTES: usize = 200_000;
const STREAMS: usize = 10;
const VALUE_BYTES: usize = 5_000;

fn hub(store: &Store) -> Hub {
    let config = Config {
        cluster_id: 1,
        member_id: 2,
        fragment_bytes: usize::MAX,
        stream_buffer_bytes: 1 << 20,
        hub_buffer_bytes: HUB_BYTES,
    };
    Hub::new(config, store.current)
}

fn watch(hub: &mut Hub, store: &Store) -> StreamId {
    let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
    let request_union = Some(watch_request::RequestUnion::CreateRequest(create));
    let stream = hub.open_stream(Duration::MAX, Duration::ZERO);
    hub.request(stream, WatchRequest { request_union }, store).unwrap();
    stream
}

#[test]
fn streams_that_are_not_read_share_one_limit() {
    let mut store = Store::new();
    let mut hub = hub(&store);
    let streams = [(); STREAMS].map(|()| watch(&mut hub, &store));
    for round in 0..100 {
        store.apply(&[Op::Put(b"k".into(), vec![round; VALUE_BYTES])]);
        hub.advance(&store).unwrap();
        let pending = hub.counters().pending_bytes;
        assert!(pending < HUB_BYTES + STREAMS * 3 * VALUE_BYTES, "{pending} bytes");
    }
    for stream in streams {
        let (mut reader, mut values) = (Reader::default(), Vec::new());
        while values.len() < 100 {
            while let Some(output) = hub.take_output(stream, usize::MAX) {
                let events = reader.read(&output).into_iter().flat_map(|response| response.events);
                values.extend(events.map(|event| event.kv.unwrap().value[0]));
            }
            hub.catch_up(&store, 1000).unwrap();
        }
        assert_eq!(values, (0..100).collect::<Vec<_>>());
    }
    assert_eq!(hub.counters().pending_bytes, 0);
}

#[test]
fn closing_stalled_streams_lets_a_starved_watcher_continue() {
    let mut store = Store::new();
    let mut hub = hub(&store);
    // Each stream holds another large event, so they cannot share it.
    for round in 0..STREAMS {
        watch(&mut hub, &store);
        store.apply(&[Op::Put(b"k".into(), vec![round.to_le_bytes()[0]; 1 << 20])]);
        hub.advance(&store).unwrap();
    }
    assert!(hub.counters().pending_bytes < 6 << 20);
    let active = watch(&mut hub, &store);
    store.apply(&[Op::Put(b"k".into(), vec![99])]);
    let mut reader = Reader::default();
    let mut read = |hub: &mut Hub| {
        hub.advance(&store).unwrap();
        hub.catch_up(&store, 1000).unwrap();
        let outputs = std::iter::from_fn(|| hub.take_output(active, usize::MAX));
        outputs.flat_map(|output| reader.read(&output)).map(|it| it.events.len()).sum::<usize>()
    };
    assert_eq!((read(&mut hub), hub.is_starved()), (0, true));

    assert_eq!(hub.stalled_streams(), [], "a stream is stalled from its second check on");
    let stalled = hub.stalled_streams();
    assert!(stalled.len() == STREAMS && !stalled.contains(&active));
    for stream in stalled {
        hub.close_stream(stream);
    }
    assert_eq!((read(&mut hub), hub.is_starved()), (1, false));
}
