//! Clients that do not read: together they hold no more memory than the hub may use, and they miss nothing.

use std::time::Duration;

use retcd_api::etcdserverpb::{WatchCreateRequest, WatchRequest, watch_request};
use retcd_state_machine::watch::{Config, Hub};

use super::client::Reader;
use super::store::{Op, Store};

const HUB_BYTES: usize = 200_000;
const STREAMS: usize = 10;
const VALUE_BYTES: usize = 5_000;

#[test]
fn streams_that_are_not_read_share_one_limit() {
    let mut store = Store::new();
    let config = Config {
        cluster_id: 1,
        member_id: 2,
        fragment_bytes: usize::MAX,
        stream_buffer_bytes: 1 << 20,
        hub_buffer_bytes: HUB_BYTES,
    };
    let mut hub = Hub::new(config, store.current);
    let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
    let request = watch_request::RequestUnion::CreateRequest(create);
    let streams = [(); STREAMS].map(|()| {
        let stream = hub.open_stream(Duration::MAX, Duration::ZERO);
        let request = WatchRequest { request_union: Some(request.clone()) };
        hub.request(stream, request, &store).unwrap();
        stream
    });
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
