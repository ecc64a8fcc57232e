//! Tests of a watcher's state, without a stream.

use super::tokens::REFUSED_TOKENS_MAX;
use super::*;
use retcd_api::etcdserverpb::ResponseHeader;
use retcd_api::mvccpb::KeyValue;

/// What [`Watcher::next`] would return.
fn answer(report: Option<Report>) -> Option<WatchResponse> {
    match report {
        Some(Report::Answer(reply)) => Some(reply),
        Some(Report::Created(_) | Report::State | Report::NeedsNewStream(_)) | None => None,
    }
}

fn watcher(start_revisions: &[i64]) -> Watcher {
    let mut watcher = Client::builder(["127.0.0.1:2379"]).build().unwrap().watcher();
    for start_revision in start_revisions {
        watcher.add(WatchCreateRequest { start_revision: *start_revision, ..Default::default() });
    }
    watcher
}

fn reply(watch_id: i64, revision: i64) -> WatchResponse {
    let header = Some(ResponseHeader { revision, ..Default::default() });
    WatchResponse { header, watch_id, ..Default::default() }
}

fn with_event(mut reply: WatchResponse, mod_revision: i64) -> WatchResponse {
    let kv = KeyValue { mod_revision, ..Default::default() };
    reply.events.push(Event { kv: Some(kv), ..Default::default() });
    reply
}

#[tokio::test]
async fn a_watch_resumes_after_the_last_event() {
    let mut watcher = watcher(&[0, 5]);
    let next = |watcher: &Watcher, id| watcher.watches[&id].next_revision;

    assert_eq!(answer(watcher.record(WatchResponse { created: true, ..reply(1, 10) })), None);
    assert_eq!(next(&watcher, 1), 11, "\"from now\" must mean the same on the next stream");
    assert_eq!(answer(watcher.record(WatchResponse { created: true, ..reply(2, 10) })), None);
    assert_eq!(next(&watcher, 2), 5, "history is still to come");

    assert!(watcher.record(with_event(reply(2, 10), 7)).is_some());
    assert_eq!(next(&watcher, 2), 8, "the header may be ahead of the events");
    assert!(watcher.record(reply(2, 20)).is_some());
    assert_eq!(next(&watcher, 2), 21);
    assert!(watcher.record(reply(-1, 30)).is_some(), "progress of the whole stream");
}

#[tokio::test]
async fn a_watch_resumes_after_the_last_event_also_if_it_began_before_its_creation() {
    let mut watcher = watcher(&[0]);
    watcher.record(WatchResponse { created: true, ..reply(1, 10) });
    watcher.record(with_event(reply(1, 10), 8));
    assert_eq!(watcher.watches[&1].next_revision, 9, "9 and 10 are still to come");
}

#[tokio::test]
async fn progress_that_is_older_than_a_watch_is_not_its_own() {
    let mut watcher = watcher(&[5]);
    assert!(watcher.record(reply(1, 10)).is_none(), "it is not created yet");
    assert_eq!(watcher.watches[&1].next_revision, 5);
    watcher.record(reply(-1, 10));
    assert!(!watcher.has_progress(1));
    watcher.record(WatchResponse { created: true, ..reply(1, 10) });
    watcher.record(reply(-1, 10));
    assert!(watcher.has_progress(1));

    // As if there was a stream.
    watcher.unanswered_requests = 2;
    let second =
        watcher.create(WatchCreateRequest { start_revision: 5, ..Default::default() }).await;
    watcher.record(WatchResponse { created: true, ..reply(second, 10) });
    for _ in 0..2 {
        watcher.record(reply(-1, 10));
        assert!(watcher.has_progress(1) && !watcher.has_progress(second), "requested before");
    }
    watcher.record(reply(-1, 10));
    assert!(watcher.has_progress(second));
}

#[tokio::test]
async fn another_cluster_ends_a_watch_and_an_older_revision_is_verified() {
    let mut watcher = watcher(&[0]);
    let created = |cluster_id, revision| WatchResponse {
        header: Some(ResponseHeader { cluster_id, revision, ..Default::default() }),
        created: true,
        ..reply(1, 0)
    };
    for (revision, doubts) in [(10, 0), (10, 0), (9, 1)] {
        assert_eq!(answer(watcher.record(created(7, revision))), None);
        assert_eq!(watcher.doubts.len(), doubts);
    }
    let end = answer(watcher.record(created(8, 20))).unwrap();
    assert_eq!(cancellation(&end), Some(Error::Rpc(RpcError::Compacted)));
    assert_eq!(watcher.ids().count(), 0);
}

#[tokio::test]
async fn fragments_are_joined_or_dropped() {
    let mut watcher = watcher(&[5]);
    let fragment =
        |revision| WatchResponse { fragment: true, ..with_event(reply(1, 10), revision) };
    assert!(watcher.record(fragment(7)).is_none());
    assert!(watcher.record(fragment(7)).is_none());
    assert_eq!(watcher.watches[&1].next_revision, 5, "fragments do not count until the last one");
    let whole = answer(watcher.record(with_event(reply(1, 10), 8))).unwrap();
    let revisions: Vec<i64> =
        whole.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision).collect();
    assert_eq!(revisions, [7, 7, 8]);
    assert_eq!(watcher.watches[&1].next_revision, 9);

    watcher.record(fragment(9));
    watcher.reopen_later();
    assert_eq!(watcher.watches[&1].next_revision, 9, "the next stream sends all of it again");
    let whole = answer(watcher.record(with_event(reply(1, 10), 9))).unwrap();
    assert_eq!(whole.events.len(), 1, "and the pieces from before are forgotten");
}

#[tokio::test]
async fn a_refusal_belongs_to_the_oldest_unanswered_creation() {
    let mut watcher = watcher(&[0, 0, 0]);
    watcher.creations = [1, 2, 3].into();
    watcher.cancel(1).await;
    for is_reported in [false, true] {
        let mut refusal = WatchResponse { created: true, canceled: true, ..reply(-1, 10) };
        assert!(watcher.take_id(&mut refusal));
        assert_eq!(watcher.record(refusal).is_some(), is_reported);
    }
    assert_eq!(watcher.ids().collect::<Vec<_>>(), [3]);
    assert!(
        watcher.record(WatchResponse { canceled: true, ..reply(2, 10) }).is_none(),
        "canceled twice"
    );
}

#[tokio::test]
async fn a_refused_token_is_replaced_but_not_for_ever() {
    let refused = |reason: &str| WatchResponse {
        created: true,
        canceled: true,
        cancel_reason: reason.to_owned(),
        ..reply(-1, 10)
    };
    let token = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
    let permission = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    let mut anonymous = watcher(&[0]);
    assert!(!anonymous.is_refused_token(&refused(token)));
    let client = Client::builder(["127.0.0.1:2379"]).build().unwrap();
    let mut user = client.with_credentials("me", "secret").watcher();
    for _ in 0..REFUSED_TOKENS_MAX {
        assert!(user.is_refused_token(&refused(token)));
    }
    assert!(!user.is_refused_token(&refused(token)));
    assert!(!user.is_refused_token(&refused(permission)));
    assert!(user.is_refused_token(&refused("etcdserver: invalid auth token")));
}

#[tokio::test]
async fn progress_is_requested_once_there_is_a_stream() {
    let mut nothing = watcher(&[]);
    nothing.request_progress().await;
    assert_eq!(nothing.progress_requests, 0, "there are no watches");
    let mut waiting = watcher(&[0]);
    waiting.request_progress().await;
    assert_eq!(waiting.progress_requests, 1);
}

#[test]
fn cancellations_have_the_texts_of_etcd() {
    let canceled = |reply: WatchResponse| cancellation(&reply).unwrap().to_string();
    let base = || WatchResponse { canceled: true, ..Default::default() };
    assert_eq!(
        canceled(WatchResponse { compact_revision: 3, ..base() }),
        "etcdserver: mvcc: required revision has been compacted"
    );
    let range = "mvcc: watcher range is empty";
    assert_eq!(
        canceled(WatchResponse { created: true, cancel_reason: range.into(), ..base() }),
        range
    );
    assert_eq!(
        canceled(WatchResponse { cancel_reason: "odd".into(), ..base() }),
        "rpc error: code = FailedPrecondition desc = odd"
    );
    assert_eq!(cancellation(&WatchResponse::default()), None);
}
