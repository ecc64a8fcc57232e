//! Clients that send faster than they read.

use std::collections::BTreeMap;

use super::*;
use crate::http2::connection::OUTPUT_BYTES_MAX;

fn echo(stream: u32, sent: &[u8]) -> Vec<u8> {
    [open(stream, "/echo"), framed(kind::DATA, flag::END_STREAM, stream, sent)].concat()
}

fn window_update(bytes: usize) -> Vec<u8> {
    framed(kind::WINDOW_UPDATE, 0, 0, &(bytes as u32).to_be_bytes())
}

#[test]
fn a_burst_of_any_calls_is_answered_in_bounded_output() {
    // A length is odd, so that the call ends at its first poll. The last message is refused.
    let messages = [message(1, 0), message(10_001, 1), Bytes::from_static(b"\x01\0\0\0\x01x")];
    for window in [1, 1 << 30] {
        let mut raw = Raw::new(u32::MAX);
        raw.send(&window_update(window));
        let mut expected = BTreeMap::new();
        for (stream, sent) in (1..6_000).step_by(2).zip(messages.iter().cycle()) {
            raw.connection.receive(&echo(stream, sent));
            expected.insert(stream, if sent[0] == 0 { sent.len() } else { 0 });
            if stream % 7 == 0 {
                raw.connection.receive(&framed(kind::RST_STREAM, 0, stream, &[0, 0, 0, 8]));
                expected.remove(&stream);
            }
            assert!(raw.connection.output.len() < 2 * OUTPUT_BYTES_MAX);
        }
        assert!(raw.running.load(Ordering::Relaxed) > 2_000, "later calls have not run yet");
        while !expected.is_empty() {
            let frames = raw.send(&window_update(30_000));
            assert!(!frames.is_empty(), "{} calls get no response", expected.len());
            for (head, body) in frames.into_iter().filter(|(head, _)| head.stream % 7 != 0) {
                if head.kind == kind::DATA {
                    *expected.get_mut(&head.stream).unwrap() -= body.len();
                } else if head.has(flag::END_STREAM) {
                    assert_eq!(expected.remove(&head.stream), Some(0));
                }
            }
        }
        assert_eq!((raw.connection.phase, raw.connection.streams.len()), (Phase::Open, 0));
    }
}

#[test]
fn a_stream_serves_its_requests_behind_a_download_that_is_not_read() {
    let mut raw = Raw::new(10);
    raw.send(&[open(1, "/frames"), open(3, "/pieces")].concat());
    let slot = raw.connection.streams.find(1).unwrap();
    for _ in 0..3 {
        raw.send(&framed(kind::DATA, 0, 1, b"renewal"));
        raw.connection.poll_stream(slot);
        let incoming = raw.connection.streams.get(slot).unwrap().incoming.as_ref().unwrap();
        assert_eq!(incoming.take_read(0), Some(7));
    }
    let frames = raw.send(&window_update(30_000));
    assert!(frames.iter().any(|(_, body)| *body == b"renewal".repeat(3)));
}

#[test]
fn a_slow_upload_gets_signs_of_life() {
    let mut raw = Raw::new(10);
    raw.send(&open(1, "/echo"));
    for part in message(50_000, 0).as_chunks::<{ frame::BODY_BYTES_MAX }>().0 {
        raw.connection.now += Duration::from_secs(10);
        assert_eq!(raw.send(&framed(kind::DATA, 0, 1, part))[0].0.kind, kind::WINDOW_UPDATE);
    }
}
