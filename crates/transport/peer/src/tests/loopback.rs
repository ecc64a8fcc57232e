//! Streams, pipeline and peer status between members in one process.

use std::time::{Duration, Instant};

use bytes::Bytes;
use retcd_api::raftpb::{Message, MessageType};
use retcd_net::Url;
use retcd_net::tls::{self, create_self_signed};
use retcd_testkit::Port;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::member::{AT_ONCE, CLUSTER, Member, connected_pair, poll_until, run};
use crate::wire::stream_kind::StreamKind;

#[test]
fn messages_arrive_in_order_over_the_streams() {
    run(async {
        let (a, b) = connected_pair().await;
        for index in 1..=1000 {
            a.network.send(vec![
                a.append(2, index, "value"),
                a.message(2, MessageType::MsgHeartbeat, index),
            ]);
        }
        let last = b.recorded.message(MessageType::MsgApp, 1000).await;
        assert_eq!(last, a.append(2, 1000, "value"));
        b.recorded.message(MessageType::MsgHeartbeat, 1000).await;
        b.recorded.with(|state| {
            for kind in [MessageType::MsgApp, MessageType::MsgHeartbeat] {
                let of_kind = state.messages.iter().filter(|message| message.r#type() == kind);
                let indexes: Vec<_> = of_kind.map(|message| message.index).collect();
                assert_eq!(indexes, (1..=1000).collect::<Vec<_>>());
            }
            // Messages that arrive together are one batch.
            assert!(state.batches < 1000, "{} batches", state.batches);
        });
        assert!(a.metric("etcd_network_peer_sent_bytes_total{To=\"2\"}") > 10_000);
        assert!(b.metric("etcd_network_peer_received_bytes_total{From=\"1\"}") > 10_000);
        assert_eq!(a.metric("etcd_network_active_peers{Local=\"1\",Remote=\"2\"}"), 1);
        a.recorded.with(|state| assert!(state.unreachable.is_empty()));
    });
}

#[test]
fn more_than_a_socket_takes_arrives_in_order_over_tls() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let url = Url::parse("https://127.0.0.1:1").unwrap();
        let certificate = create_self_signed(dir.path(), &[url], 1).unwrap();
        let tls = certificate.into_settings(&tls::Settings::default());
        let a = Member::start_with_tls(1, CLUSTER, &tls);
        let b = Member::start_with_tls(2, CLUSTER, &tls);
        a.know(&b);
        b.know(&a);
        a.streams_to(2).await;
        b.streams_to(1).await;
        let payload = Bytes::from(vec![7; 50_000]);
        for index in 1..=400 {
            let message = a.message(2, MessageType::MsgReadIndex, index);
            a.network.send(vec![Message { context: payload.clone(), ..message }]);
        }
        b.recorded.message(MessageType::MsgReadIndex, 400).await;
        b.recorded.with(|state| {
            let indexes: Vec<_> = state.messages.iter().map(|message| message.index).collect();
            assert_eq!(indexes, (1..=400).collect::<Vec<_>>());
            assert!(state.messages.iter().all(|message| message.context == payload));
        });
        b.network.send(vec![b.message(1, MessageType::MsgReadIndexResp, 1)]);
        a.recorded.message(MessageType::MsgReadIndexResp, 1).await;
    });
}

#[test]
fn the_first_messages_go_by_post_before_any_stream_is_up() {
    run(async {
        let (a, b) = (Member::start(1, CLUSTER), Member::start(2, CLUSTER));
        // B does not know A: no stream can be opened.
        a.know(&b);
        a.network.send(vec![a.message(2, MessageType::MsgPreVote, 7)]);
        b.recorded.message(MessageType::MsgPreVote, 7).await;
        assert!(!a.network.has_streams_to(2));
        // B has learned from the request where A is, and can answer.
        b.network.send(vec![b.message(1, MessageType::MsgPreVoteResp, 7)]);
        a.recorded.message(MessageType::MsgPreVoteResp, 7).await;
    });
}

#[test]
fn peers_and_messages_may_come_before_the_start() {
    run(async {
        let b = Member::start(2, CLUSTER);
        let a = Member::start_later(1, CLUSTER);
        a.know(&b);
        a.network.send(vec![a.message(2, MessageType::MsgPreVote, 3)]);
        b.know(&a);
        a.network.start(a.recorded.callbacks());
        b.recorded.message(MessageType::MsgPreVote, 3).await;
        a.streams_to(2).await;
    });
}

#[test]
fn three_members_reach_each_other() {
    run(async {
        let members = [1, 2, 3].map(|id| Member::start(id, CLUSTER));
        for member in &members {
            for other in &members {
                member.know(other);
            }
        }
        for (member, other) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            members[member].streams_to(members[other].id).await;
        }
        let a = &members[0].network;
        poll_until("both are active", || a.connected_count(Duration::ZERO) == 2).await;
        assert_eq!(a.connected_count(Duration::from_secs(3600)), 0);
        let oldest = a.longest_connected(&[1, 2, 3]).unwrap();
        let younger = 5 - oldest;
        assert!(a.active_since(oldest).unwrap() <= a.active_since(younger).unwrap());
        assert_eq!(a.longest_connected(&[younger, 9]), Some(younger));
        assert_eq!(a.longest_connected(&[9]), None);
        for to in [2, 3] {
            a.send(vec![members[0].message(to, MessageType::MsgHeartbeat, 5)]);
        }
        for other in &members[1..] {
            other.recorded.message(MessageType::MsgHeartbeat, 5).await;
        }
    });
}

#[test]
fn the_end_of_a_peers_process_is_reported_at_once_and_its_restart_found() {
    run(async {
        let (a, b) = connected_pair().await;
        let url = b.url.clone();
        let before = Instant::now();
        b.die().await;
        a.recorded.until("the peer died", |state| (state.died == [2]).then_some(())).await;
        assert!(before.elapsed() < AT_ONCE, "took {:?}", before.elapsed());
        a.recorded.until("unreachable", |state| state.unreachable.contains(&2).then_some(())).await;
        assert_eq!(a.network.active_since(2), None);
        assert!(a.metric("etcd_network_disconnected_peers_total{Local=\"1\",Remote=\"2\"}") >= 1);

        let b = Member::start_at(2, CLUSTER, &url, None);
        b.know(&a);
        a.streams_to(2).await;
        b.streams_to(1).await;
        a.network.send(vec![a.append(2, 1, "again")]);
        assert_eq!(b.recorded.message(MessageType::MsgApp, 1).await, a.append(2, 1, "again"));
        // One loss, one notice.
        a.recorded.with(|state| assert_eq!(state.died, [2]));
    });
}

#[test]
fn a_peer_that_was_never_there_has_not_died() {
    run(async {
        let a = Member::start(1, CLUSTER);
        let nobody = Port::reserve();
        a.network.add_peer(2, &[nobody.url()]);
        a.network.send(vec![a.message(2, MessageType::MsgPreVote, 1)]);
        a.recorded.until("unreachable", |state| state.unreachable.contains(&2).then_some(())).await;
        a.recorded.with(|state| assert!(state.died.is_empty()));
    });
}

#[test]
fn what_overflows_is_reported_and_nothing_waits() {
    run(async {
        let a = Member::start(1, CLUSTER);
        // It accepts connections and says nothing, so all that is sent to it waits.
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", silent.local_addr().unwrap());
        a.network.add_peer(2, &[url]);
        a.network.send((0..200).map(|at| a.message(2, MessageType::MsgHeartbeat, at)).collect());
        a.recorded.until("unreachable", |state| state.unreachable.contains(&2).then_some(())).await;
        let failures = a.metric("etcd_network_peer_sent_failures_total{To=\"2\"}");
        assert!((100..200).contains(&failures), "{failures}");
    });
}

#[test]
fn a_member_of_another_cluster_is_refused() {
    run(async {
        let (a, b) = (Member::start(1, CLUSTER), Member::start(2, CLUSTER + 1));
        a.know(&b);
        b.know(&a);
        a.network.send(vec![a.message(2, MessageType::MsgPreVote, 1)]);
        b.network.send(vec![b.message(1, MessageType::MsgPreVote, 1)]);
        for (member, other) in [(&a, 2), (&b, 1)] {
            let recorded = &member.recorded;
            recorded
                .until("unreachable", |state| state.unreachable.contains(&other).then_some(()))
                .await;
            recorded.with(|state| assert!(state.messages.is_empty()));
            assert!(!member.network.has_streams_to(other));
            assert_eq!(member.network.active_since(other), None);
        }
    });
}

#[test]
fn a_removed_member_is_notified_by_both_channels() {
    run(async {
        let (a, b) = (Member::start(1, CLUSTER), Member::start(2, CLUSTER));
        b.recorded.with(|state| state.removed.insert(1));
        a.know(&b);
        a.recorded
            .until("notified by the stream", |state| (state.local_removals > 0).then_some(()))
            .await;
        let before = a.recorded.with(|state| std::mem::take(&mut state.local_removals));
        assert!(before > 0);
        a.network.send(vec![a.message(2, MessageType::MsgPreVote, 1)]);
        a.recorded
            .until("notified by the pipeline", |state| (state.local_removals > 0).then_some(()))
            .await;
        b.recorded.with(|state| assert!(state.messages.is_empty()));
    });
}

#[test]
fn a_message_from_a_member_that_was_removed_meanwhile_is_not_stepped() {
    run(async {
        let (a, b) = connected_pair().await;
        b.recorded.with(|state| state.removed.insert(1));
        let received = || b.metric("etcd_network_peer_received_bytes_total{From=\"1\"}");
        let before = received();
        a.network.send(vec![a.append(2, 1, "a payload that no heartbeat has")]);
        poll_until("the bytes are there", || received() >= before + 30).await;
        b.recorded.with(|state| assert!(state.messages.is_empty()));
    });
}

#[test]
fn a_peer_is_found_at_any_of_its_urls_and_may_move() {
    run(async {
        let (a, b, c) =
            (Member::start(1, CLUSTER), Member::start(2, CLUSTER), Member::start(3, CLUSTER));
        let nobody = Port::reserve();
        a.network.add_peer(2, &[nobody.url(), b.url.clone()]);
        b.know(&a);
        a.streams_to(2).await;
        b.streams_to(1).await;
        poll_until("A reads from B", || a.network.active_since(2).is_some()).await;
        b.network.send(vec![b.message(1, MessageType::MsgHeartbeat, 1)]);
        a.recorded.message(MessageType::MsgHeartbeat, 1).await;

        a.network.add_peer(3, &[nobody.url()]);
        c.know(&a);
        a.network.update_peer(3, std::slice::from_ref(&c.url));
        c.streams_to(1).await;
        c.network.send(vec![c.message(1, MessageType::MsgHeartbeat, 3)]);
        a.recorded.message(MessageType::MsgHeartbeat, 3).await;
    });
}

#[test]
fn a_removed_peer_gets_no_more_messages() {
    run(async {
        let (a, b) = connected_pair().await;
        a.network.remove_peer(2);
        assert!(!a.network.has_streams_to(2));
        assert_eq!(a.network.active_since(2), None);
        a.network.send(vec![a.message(2, MessageType::MsgHeartbeat, 1)]);
        poll_until("B has lost its streams", || {
            b.network.shared().member(1).is_some_and(|peer| peer.status.streams() == 0)
        })
        .await;
        b.recorded.with(|state| assert!(state.messages.is_empty()));
        // Its process lives, as its port shows.
        b.recorded.with(|state| assert!(state.died.is_empty()));
        assert_eq!(a.metric("etcd_network_known_peers{Local=\"1\",Remote=\"2\"}"), 0);
    });
}

/// Opens a stream at a member, as the peer 2 would. Returns the socket after the head of the response.
async fn open_stream(a: &Member, kind: StreamKind) -> TcpStream {
    let mut socket = TcpStream::connect(a.address()).await.unwrap();
    let head = request_stream(&mut socket, kind, 1).await;
    assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
    assert!(head.contains("\r\ntransfer-encoding: chunked\r\n"), "{head}");
    assert!(head.contains(&format!("\r\nx-etcd-cluster-id: {CLUSTER:x}\r\n")), "{head}");
    socket
}

/// Requests a stream. Returns the head of the response.
async fn request_stream(socket: &mut TcpStream, kind: StreamKind, to: u64) -> String {
    let request = format!(
        "GET {}/2 HTTP/1.1\r\nHost: a\r\nX-Server-From: 2\r\nX-Server-Version: 3.5.1\r\n\
         X-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: {CLUSTER:x}\r\nX-Raft-To: {to}\r\n\r\n",
        kind.path()
    );
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(socket.read_u8().await.unwrap());
    }
    String::from_utf8(head).unwrap()
}

#[test]
fn an_idle_stream_sends_link_heartbeats() {
    run(async {
        let a = Member::start(1, CLUSTER);
        a.network.add_peer(2, &["http://127.0.0.1:1".to_owned()]);
        for (kind, expected) in [
            (StreamKind::Append, &b"00000001\r\n\0\r\n"[..]),
            (StreamKind::Message, &b"0000000a\r\n\0\0\0\0\0\0\0\x02\x08\x08\r\n"[..]),
        ] {
            let mut socket = open_stream(&a, kind).await;
            let mut chunk = vec![0; expected.len()];
            let read = socket.read_exact(&mut chunk);
            tokio::time::timeout(Duration::from_secs(4), read).await.unwrap().unwrap();
            assert_eq!(chunk, expected);
        }
    });
}

#[test]
fn a_connection_carries_a_stream_after_other_requests() {
    run(async {
        let a = Member::start(1, CLUSTER);
        a.network.add_peer(2, &["http://127.0.0.1:1".to_owned()]);
        let mut socket = TcpStream::connect(a.address()).await.unwrap();
        let refusal = request_stream(&mut socket, StreamKind::Message, 3).await;
        assert!(refusal.starts_with("HTTP/1.1 412 "), "{refusal}");
        let mut text = [0; 18];
        socket.read_exact(&mut text).await.unwrap();
        assert_eq!(&text, b"to field mismatch\n");
        let head = request_stream(&mut socket, StreamKind::Message, 1).await;
        assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
        a.network.send(vec![a.message(2, MessageType::MsgHeartbeat, 5)]);
        let mut chunk = [0; 10];
        socket.read_exact(&mut chunk).await.unwrap();
        assert!(chunk.starts_with(b"000000") && chunk.ends_with(b"\r\n"), "{chunk:?}");
        let peer = a.network.shared().member(2).unwrap();
        drop(socket);
        poll_until("the end is noticed", || !peer.outbox.has_stream(StreamKind::Message)).await;
    });
}

#[test]
fn a_stream_that_the_peer_does_not_read_is_closed() {
    run(async {
        let a = Member::start(1, CLUSTER);
        a.network.add_peer(2, &["http://127.0.0.1:1".to_owned()]);
        let _socket = open_stream(&a, StreamKind::Message).await;
        let peer = a.network.shared().member(2).unwrap();
        assert!(peer.outbox.has_stream(StreamKind::Message));

        let large = vec![0; 1 << 20];
        let mut sent = 0;
        let gone = async {
            while peer.outbox.has_stream(StreamKind::Message) {
                let mut message = a.message(2, MessageType::MsgReadIndex, sent);
                message.context = large.clone().into();
                a.network.send(vec![message]);
                sent += 1;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(15), gone).await.unwrap();
        a.recorded.until("unreachable", |state| state.unreachable.contains(&2).then_some(())).await;
    });
}

#[test]
fn a_stream_that_brings_nothing_is_closed() {
    run(async {
        let a = Member::start(1, CLUSTER);
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        a.network.add_peer(2, &[format!("http://{}", silent.local_addr().unwrap())]);
        // Both streams are opened before anything else.
        let (mut socket, _) = silent.accept().await.unwrap();
        socket.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        let opened = Instant::now();
        let mut request = Vec::new();
        socket.read_to_end(&mut request).await.unwrap();
        assert!(request.starts_with(b"GET /raft/stream/"));
        let took = opened.elapsed();
        assert!((5..15).contains(&took.as_secs()), "{took:?}");
    });
}
