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
    let message = grpc(&[7; 10_000], 10_000);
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
        raw.connection.now = raw.connection.upload_check.unwrap();
        raw.connection.refuse_stalled_uploads();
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
