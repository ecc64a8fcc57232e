//! A stream ends between two messages, or by a reset.

use super::*;
use crate::http2::respond::ENDING_TIMEOUT;

/// Echoes `sent`, and ends the stream by the end of its request or by its deadline. Returns the
/// code of the reset, or `None` for a status.
fn end_after(sent: &[u8], is_deadline: bool) -> Option<u8> {
    let mut raw = Raw::new(10);
    raw.send(&open(1, "/frames"));
    raw.send(&framed(kind::DATA, if is_deadline { 0 } else { flag::END_STREAM }, 1, sent));
    let slot = raw.connection.streams.find(1).unwrap();
    raw.connection.poll_stream(slot);
    raw.connection.send();
    raw.connection.exceed_deadline(slot);
    let (head, body) = raw.read().pop().unwrap();
    (head.kind == kind::RST_STREAM).then(|| body[3])
}

#[test]
fn a_status_never_follows_an_incomplete_message() {
    let two = [message(3, 1), message(0, 0)].concat();
    for (is_deadline, code) in [(false, ErrorCode::Internal), (true, ErrorCode::Cancel)] {
        for len in 1..=two.len() {
            let expected = (len != 8 && len != two.len()).then_some(code as u8);
            assert_eq!(end_after(&two[..len], is_deadline), expected, "after {len} bytes");
        }
    }
}

#[test]
fn only_an_ending_stream_is_reset_when_its_client_does_not_read() {
    let mut raw = Raw::new(10);
    let mut settings = Vec::new();
    frame::push_settings(&mut settings, &[(setting::INITIAL_WINDOW_SIZE, 10)]);
    raw.send(&settings);
    for (stream, path) in [(1, "/frames"), (3, "/ending")] {
        raw.send(&[open(stream, path), framed(kind::DATA, 0, stream, &message(100, 0))].concat());
    }
    raw.connection.now += ENDING_TIMEOUT;
    raw.connection.expire();
    let (head, body) = raw.read().pop().unwrap();
    assert_eq!((head.kind, head.stream, body[3]), (kind::RST_STREAM, 3, ErrorCode::Internal as u8));
    assert_eq!(raw.running.load(Ordering::Relaxed), 1);
}
