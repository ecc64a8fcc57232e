//! What servers send: to the client library, the resolver, etcdctl and the backup.

use std::sync::Mutex;
use std::time::Duration;

use bytes::BytesMut;
use retcd_api::etcdserverpb::Member;
use retcd_client::Client;
use retcd_health::shadow_name;
use retcd_http_server::http1::body::Decoder;
use retcd_peer::wire::chunked::InPlace;
use tokio::io::AsyncWriteExt as _;

use crate::network::put;
use crate::{SEPARATOR, joined, long_parts, parts, run_paused};

/// A server's side of a connection with a put and a stream. The client reacts to each part before
/// the next arrives. Both calls must end once the connection is closed.
pub(crate) fn http2(input: &[u8]) -> bool {
    run_paused(Box::pin(async {
        let (from_server, mut server) = tokio::io::duplex(input.len() + 1);
        let connection = Mutex::new(Some(tokio::io::join(from_server, tokio::io::sink())));
        let dial = move |_: &str| {
            let connection = connection.lock().expect("nothing panics under the lock").take();
            Some(async { connection.ok_or_else(|| std::io::ErrorKind::ConnectionRefused.into()) })
        };
        let client = Client::builder(["http://member.invalid:1"]).size_limits(0, 1 << 16);
        let client = client.dial_with(dial).fail_fast().build();
        let client =
            client.expect("the endpoint is valid").with_timeout(Duration::from_millis(200));
        let serve = async move {
            for part in parts(input) {
                let _ = server.write_all(part).await;
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        let calls =
            Box::pin(async { tokio::join!(client.put(put()), read_stream(&client), serve) });
        let ended = tokio::time::timeout(Duration::from_secs(3600), calls).await;
        let (put, _, ()) = ended.expect("a call hangs");
        put.is_ok()
    }))
}

async fn read_stream(client: &Client) -> Result<(), retcd_client::Error> {
    // The put gets the first stream ID.
    tokio::time::sleep(Duration::from_millis(1)).await;
    let mut stream = client.stream_encoded("/etcdserverpb.Watch/Watch", &[0; 100]).await?;
    while let Some(piece) = std::future::poll_fn(|context| stream.poll_next(context)).await {
        piece?;
    }
    Ok(())
}

pub(crate) fn http2_examples() -> Vec<Vec<u8>> {
    use crate::network::{
        CONTINUATION, DATA, HEADERS, PING, RESET, SETTINGS, WINDOW_UPDATE, frame,
    };
    const GO_AWAY: u8 = 7;
    let head = b"\x88\x5f\x10application/grpc";
    let put = [
        // Two streams, with windows of 50 bytes.
        frame(SETTINGS, 0, 0, b"\0\x03\0\0\0\x02\0\x04\0\0\0\x32"),
        frame(HEADERS, 4, 1, head),
        frame(DATA, 8, 1, b"\x01\0\0\0\0\x04\x0a\0"),
        frame(DATA, 0, 1, b"\x02\x18\x02"),
        frame(HEADERS, 5, 1, b"\x40\x0bgrpc-status\x010"),
    ];
    let failed = [
        frame(WINDOW_UPDATE, 0, 3, &[0, 0, 1, 0]),
        frame(HEADERS, 0, 3, b"\x88"),
        frame(CONTINUATION, 4, 3, b"\xbf"),
        frame(DATA, 0, 3, &[0; 5]),
        frame(HEADERS, 5, 3, b"\x7e\x0214\0\x0cgrpc-message\x05a%20b"),
    ];
    let closed = [
        frame(PING, 0, 0, b"12345678"),
        frame(GO_AWAY, 0, 0, b"\0\0\0\x03\0\0\0\x0btoo_many_pings"),
        frame(RESET, 0, 3, &[0, 0, 0, 7]),
    ];
    vec![joined(&[&put[..], &failed].concat()), joined(&[&put[..], &closed].concat())]
}

/// A name server's answer, or `resolv.conf`.
pub(crate) fn dns(input: &[u8]) -> bool {
    let services = retcd_net::dns::fuzz("_etcd._tcp.a", input);
    let is_response_to_query = matches!(input, [0, 1, 0x80..=0xff, ..]);
    assert!(services.is_none() || is_response_to_query);
    services.is_some_and(|services| !services.is_empty()) || input.starts_with(b"nameserver")
}

pub(crate) fn dns_examples() -> Vec<Vec<u8>> {
    let head = b"\0\x01\x81\x80\0\x01\0\x02\0\0\0\x01";
    let question = b"\x05_etcd\x04_tcp\x01a\0\0\x21\0\x01";
    let service = b"\xc0\x0c\0\x21\0\x01\0\0\0\x3c\0\x0a\0\x01\0\x02\x09\x4b\x01m\xc0\x17";
    let pointer = b"\xc0\x0c\0\x0c\0\x01\0\0\0\x3c\0\x02\xc0\x17";
    let options = b"\0\0\x29\x04\xd0\0\0\0\0\0\0";
    let configuration = "nameserver 192.0.2.1\nnameserver fe80::1%a\nsearch a.b c.\n\
        options ndots:5 timeout:1\nsortlist 192.0.2.0/255.255.255.0\n";
    vec![[&head[..], question, service, pointer, options].concat(), configuration.into()]
}

/// Metrics pages, chunked bodies, versions, shadow names, v2 stores and errors of object stores.
/// Most of these readers skip what they do not understand, so every input counts as accepted.
pub(crate) fn reports(input: &[u8]) -> bool {
    retcd_etcdctl::fuzzing::scrapes(long_parts(input).take(3));
    retcd_conversion::fuzz_v2_store(input);
    if let (Some(whole), Some(pieces)) = (unchunked(input, usize::MAX), unchunked(input, 3)) {
        assert_eq!(whole, pieces);
    }
    let text = String::from_utf8_lossy(input);
    retcd_backup::fuzzing::text(&text);
    let _ = retcd_health::Settings::parse(text.split(' '));
    let _ = (retcd_peer::Minor::parse(&text), retcd_state_machine::EtcdRelease::parse(&text));
    let _ = text.parse::<retcd_conversion::Version>();
    let _ = (retcd_storage::wal::SegmentName::parse(&text), shadow_name::plain(&text));
    shadow_name::decode(Member { name: text.into_owned(), is_learner: true, ..Member::default() });
    true
}

fn unchunked(body: &[u8], piece_bytes: usize) -> Option<BytesMut> {
    let (mut decoder, mut buffer) = (InPlace::new(Decoder::ChunkSize), BytesMut::new());
    for piece in body.chunks(piece_bytes) {
        let start = buffer.len();
        buffer.extend_from_slice(piece);
        decoder.decode(&mut buffer, start).ok()?;
    }
    Some(buffer)
}

pub(crate) fn report_examples() -> Vec<Vec<u8>> {
    let page = |count: u8| {
        format!(
            "HTTP/1.0 200 OK\r\nDate: Tue, 01 Jan 2030 00:00:00 GMT\r\n\r\n# HELP a\n\
             etcd_mvcc_put_total {count}e3\netcd_server_version{{server_version=\"3\\\"\"}} 1\n\
             etcd_disk_wal_fsync_duration_seconds_bucket{{le=\"0.5\"}} {count}\n\
             etcd_disk_wal_fsync_duration_seconds_bucket{{le=\"+Inf\"}} {count}0\n"
        )
        .into_bytes()
    };
    let shadow = shadow_name::encode("a", &["https://[::1]:2379".to_owned()]);
    let texts = [
        &shadow,
        "3.5.21-rc.1",
        "6-7-1-1",
        "etcd --name=a --data-dir /d",
        "4;a=b\r\ndata\r\n0\r\n\r\n",
        "Server returned non-2xx status code: 403 Forbidden: <Code>A</Code><Message>b</Message>",
        "Error performing GET https://a.example.com/b in 1s",
        r#"{"Root":{"Children":{"1":{"Children":{"k":{"Path":"/1/k"}}},
           "0":{"Children":{"removed_members":{"Children":{"2":{"Path":"/0/removed_members/2"}}},
           "members":{"Children":{"1":{"Children":{"raftAttributes":{"Value":"{}"}}}}}}}}}}"#,
    ];
    texts.map(Vec::from).into_iter().chain([[page(1), page(2)].join(&SEPARATOR)]).collect()
}

/// Service discovery: the record of an endpoint, or the frames from its server.
pub(crate) fn discovery(input: &[u8]) -> bool {
    use retcd_client::naming::{fuzz_frames, fuzz_record};
    let frames = fuzz_frames(input, usize::MAX);
    assert_eq!(frames, fuzz_frames(input, 1 + input.len() % 11));
    let Some((address, encoded)) = fuzz_record(input) else { return !frames.is_empty() };
    assert_eq!(fuzz_record(encoded.as_bytes()).map(|(address, _)| address), Some(address));
    true
}

pub(crate) fn discovery_examples() -> Vec<Vec<u8>> {
    let record = br#"{"Op":0,"Addr":"a:1","Metadata":{"weight":[1,"\u00e9"]}}"#;
    vec![record.to_vec(), b"\0\0\x02\x04\0\0\0\0\0ab\0\0\0\x07\0\0\0\0\0".to_vec()]
}
