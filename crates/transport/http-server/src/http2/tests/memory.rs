//! Clients that hold memory: they do not read their responses, or do not finish their requests.

use super::*;
use crate::http2::streams::Stage;
use crate::memory_budget::Use;

const BUDGET: usize = 1 << 20;

#[test]
fn unread_small_responses_stay_within_the_budget() {
    let memory = Arc::new(MemoryBudget::new(BUDGET));
    let mut raw = Raw::with_memory(u32::MAX, memory.clone());
    let mut no_window = Vec::new();
    frame::push_settings(&mut no_window, &[(setting::INITIAL_WINDOW_SIZE, 0)]);
    raw.send(&no_window);
    let message = grpc(&[7; 10_001], 10_001);
    for stream in (1..2000).step_by(2) {
        raw.send(
            &[open(stream, "/echo"), framed(kind::DATA, flag::END_STREAM, stream, &message)]
                .concat(),
        );
    }
    assert!((BUDGET..BUDGET + 10_005).contains(&memory.held(Use::Answers)));
    assert_eq!(raw.connection.streams.len(), 105);
    drop(raw);
    assert_eq!(memory.total(), 0);
}

#[tokio::test]
async fn a_stalled_upload_loses_its_memory_only_if_others_wait() {
    let memory = Arc::new(MemoryBudget::new(BUDGET));
    let mut raw = Raw::with_memory(u32::MAX, memory.clone());
    let begin = |raw: &mut Raw, stream| {
        let start = framed(kind::DATA, 0, stream, &grpc(b"a", BUDGET / 4));
        raw.send(&[open(stream, "/echo"), start].concat());
    };
    let check = |raw: &mut Raw| {
        raw.connection.now = raw.connection.stall_check.unwrap();
        raw.connection.end_stalled_calls();
        raw.connection
            .streams
            .iter_mut()
            .filter(|it| matches!(it.1.stage, Stage::Receiving(_)))
            .count()
    };
    begin(&mut raw, 1);
    assert_eq!([check(&mut raw), check(&mut raw)], [1, 1]);
    begin(&mut raw, 3);
    raw.send(&framed(kind::DATA, 0, 1, b"b"));
    assert_eq!([check(&mut raw), check(&mut raw)], [2, 1]);
}

#[tokio::test]
async fn an_unread_response_is_reset_only_if_reads_wait_for_its_memory() {
    let memory = Arc::new(MemoryBudget::new(BUDGET));
    let mut raw = Raw::with_memory(u32::MAX, memory.clone());
    raw.send(&open(1, "/echo"));
    for part in grpc(&vec![7; 100_001], 100_001).chunks(10_000) {
        raw.send(&framed(
            kind::DATA,
            if part.len() < 10_000 { flag::END_STREAM } else { 0 },
            1,
            part,
        ));
    }
    let mut check = || {
        raw.connection.now = raw.connection.stall_check.unwrap();
        raw.connection.end_stalled_calls();
        raw.connection.streams.len()
    };
    assert_eq!([check(), check(), check()], [1, 1, 1]);
    let _unread = memory.take(Use::Answers, BUDGET / 4 * 3);
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    let mut read = Box::pin(memory.wait_for(Use::Reads, BUDGET / 8, deadline));
    assert!(futures_util::FutureExt::now_or_never(&mut read).is_none());
    assert_eq!(check(), 0);
}
