//! The cache that an apiserver has of one kind of object: a list at the start, then a watch.
//!
//! The objects themselves are not kept; only the revision up to which the cache is complete.
//!
//! Users who want the newest state are served from the cache, too. The apiserver reads the current revision from the store,
//! and waits until the cache has it. As long as users wait it asks the store to report the progress of the watch, because there
//! may be no further event.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message as _;
use retcd_api::etcdserverpb::watch_request::RequestUnion;
use retcd_api::etcdserverpb::{
    RangeRequest, RangeResponse, RangeStreamResponse, WatchCreateRequest, WatchProgressRequest,
    WatchRequest, WatchResponse,
};
use retcd_api::mvccpb::Event;
use retcd_api::mvccpb::event::EventType;
use tokio::sync::{Notify, watch};

use super::object::range_of;
use super::tally::{Kind, Tallies};
use crate::client::{CallError, Channel, Method, Stream};
use crate::workload::unexpected;

/// The objects of a page.
const PAGE: i64 = 500;
/// The time between two requests for progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// How long users wait for the cache. Then apiservers refuse the request.
const FRESH_TIMEOUT: Duration = Duration::from_secs(3);
/// gRPC's code for a method that the server does not have.
const UNIMPLEMENTED: u32 = 12;

#[derive(Debug)]
pub(super) struct Cache {
    /// Below `/registry/`.
    path: &'static str,
    revision: watch::Sender<i64>,
    /// Users who wait for a revision.
    waiting: AtomicUsize,
    has_waiting: Notify,
}

impl Cache {
    pub(super) fn new(path: &'static str) -> Cache {
        let revision = watch::Sender::new(0);
        Cache { path, revision, waiting: AtomicUsize::new(0), has_waiting: Notify::new() }
    }

    /// Reads the current revision: the key of the kind itself does not exist, but the response has a header.
    pub(super) async fn current_revision(&self, channel: &mut Channel) -> Result<i64, CallError> {
        let key = format!("/registry/{}", self.path).into();
        let request = RangeRequest { key, limit: 1, ..RangeRequest::default() };
        let response: RangeResponse = channel.call_decoded(Method::Range, &request).await?;
        revision_of(&response)
    }

    /// Waits until the cache is complete up to this revision.
    pub(super) async fn wait_for(&self, revision: i64) -> Result<(), CallError> {
        let mut current = self.revision.subscribe();
        if *current.borrow() >= revision {
            return Ok(());
        }
        self.waiting.fetch_add(1, Ordering::Relaxed);
        self.has_waiting.notify_one();
        let fresh = current.wait_for(|current| *current >= revision);
        let is_fresh = tokio::time::timeout(FRESH_TIMEOUT, fresh).await.is_ok();
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        if is_fresh {
            return Ok(());
        }
        Err(unexpected(format!("the watch of {} is {FRESH_TIMEOUT:?} behind", self.path)))
    }

    /// Lists all objects.
    pub(super) async fn fill(
        &self,
        channel: &mut Channel,
        is_paged: bool,
        tallies: &Tallies,
    ) -> Result<(), CallError> {
        let revision = self.list(channel, is_paged, tallies).await?;
        self.revision.send_replace(revision);
        Ok(())
    }

    /// Begins to watch for changes after the revision of the cache.
    pub(super) async fn watch(&self, channel: &mut Channel) -> Result<Stream, CallError> {
        let (key, range_end) = range_of(self.path);
        channel.require_leader();
        let mut stream = channel.stream(Method::Watch).await?;
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision: *self.revision.borrow() + 1,
            progress_notify: true,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        stream.send(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })?;
        let created = WatchResponse::decode(stream.next().await?)?;
        if !created.created || created.canceled {
            let reason = created.cancel_reason;
            return Err(unexpected(format!("the watch of {} was refused: {reason}", self.path)));
        }
        Ok(stream)
    }

    /// Reads all objects at one revision, which it returns: as a stream, or in pages if those are wanted or the server has
    /// no streams.
    async fn list(
        &self,
        channel: &mut Channel,
        is_paged: bool,
        tallies: &Tallies,
    ) -> Result<i64, CallError> {
        if !is_paged {
            let begun = Instant::now();
            let result = self.stream_all(channel).await;
            if !matches!(result, Err(CallError::Status { code: UNIMPLEMENTED, .. })) {
                tallies.record(Kind::FirstList, begun.elapsed(), &result);
                return result;
            }
        }
        let (mut key, range_end) = range_of(self.path);
        let mut revision = 0;
        loop {
            let begun = Instant::now();
            let request = RangeRequest {
                key,
                range_end: range_end.clone(),
                limit: PAGE,
                revision,
                ..RangeRequest::default()
            };
            let result = channel.call_decoded::<RangeResponse>(Method::Range, &request).await;
            tallies.record(Kind::FirstList, begun.elapsed(), &result);
            let response = result?;
            if revision == 0 {
                revision = revision_of(&response)?;
            }
            match response.kvs.last() {
                Some(last) if response.more => key = [&last.key[..], b"\0"].concat().into(),
                _ => return Ok(revision),
            }
        }
    }

    async fn stream_all(&self, channel: &mut Channel) -> Result<i64, CallError> {
        let (key, range_end) = range_of(self.path);
        let request = RangeRequest { key, range_end, ..RangeRequest::default() };
        let mut revision = None;
        let receive = |message: Bytes| {
            let chunk = RangeStreamResponse::decode(message)?.range_response.unwrap_or_default();
            revision = revision.or_else(|| chunk.header.map(|header| header.revision));
            Ok(())
        };
        channel.call_streaming(Method::RangeStream, &request, receive).await?;
        revision.ok_or_else(|| unexpected("a stream of a range without a revision"))
    }

    /// Follows the watch, and passes on its events, until it fails.
    pub(super) async fn follow(
        &self,
        mut stream: Stream,
        progress_requests: &AtomicU64,
        mut deliver: impl FnMut(&[Delivery]),
    ) -> CallError {
        let mut next_progress = Instant::now();
        loop {
            let result = tokio::select! {
                message = stream.next() => {
                    message.and_then(|message| self.receive(message, &mut deliver))
                }
                () = self.progress_is_needed(next_progress) => {
                    next_progress = Instant::now() + PROGRESS_INTERVAL;
                    progress_requests.fetch_add(1, Ordering::Relaxed);
                    let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
                    stream.send(&WatchRequest { request_union: Some(request) })
                }
            };
            if let Err(error) = result {
                return error;
            }
        }
    }

    /// Returns when users wait, but not before `next`.
    async fn progress_is_needed(&self, next: Instant) {
        loop {
            let has_waiting = self.has_waiting.notified();
            if self.waiting.load(Ordering::Relaxed) == 0 {
                has_waiting.await;
            }
            tokio::time::sleep_until(next.into()).await;
            if self.waiting.load(Ordering::Relaxed) > 0 {
                return;
            }
        }
    }

    fn receive(
        &self,
        message: Bytes,
        deliver: &mut impl FnMut(&[Delivery]),
    ) -> Result<(), CallError> {
        let response = WatchResponse::decode(message)?;
        if response.canceled {
            let reason = response.cancel_reason;
            return Err(unexpected(format!("the watch of {} was cancelled: {reason}", self.path)));
        }
        let known = *self.revision.borrow();
        let events = response.events.iter();
        let deliveries: Vec<_> = events.map(|event| Delivery::of(event, known)).collect();
        deliver(&deliveries);
        // Without events the response reports progress: all events up to the revision of its header were delivered.
        let progress = response.header.map(|header| header.revision);
        let revision = deliveries.last().map(|last| last.revision).or(progress);
        self.revision.send_if_modified(|current| {
            let is_newer = revision.is_some_and(|revision| revision > *current);
            *current = revision.unwrap_or_default().max(*current);
            is_newer
        });
        Ok(())
    }
}

fn revision_of(response: &RangeResponse) -> Result<i64, CallError> {
    let header = response.header.as_ref().ok_or_else(|| unexpected("a range without a header"))?;
    Ok(header.revision)
}

/// What is checked of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Delivery {
    pub(super) revision: i64,
    /// Whether the watch has reported before that it had delivered all events up to this revision.
    pub(super) is_late: bool,
    /// Whether the previous value is there, if there was one.
    pub(super) has_previous: bool,
}

impl Delivery {
    /// `known` is the revision up to which the cache is complete.
    fn of(event: &Event, known: i64) -> Delivery {
        let kv = event.kv.as_ref();
        // A deleted key has version 0, a new one version 1.
        let is_new = event.r#type() == EventType::Put && kv.is_some_and(|kv| kv.version == 1);
        let revision = kv.map_or(0, |kv| kv.mod_revision);
        let has_previous = is_new || event.prev_kv.is_some();
        Delivery { revision, is_late: revision <= known, has_previous }
    }
}

#[cfg(test)]
mod tests {
    use retcd_api::etcdserverpb::ResponseHeader;
    use retcd_api::mvccpb::KeyValue;

    use super::*;

    fn event(r#type: EventType, mod_revision: i64, version: i64, has_previous: bool) -> Event {
        Event {
            r#type: r#type.into(),
            kv: Some(KeyValue { mod_revision, version, ..KeyValue::default() }),
            prev_kv: has_previous.then(KeyValue::default),
        }
    }

    fn response(revision: i64, events: Vec<Event>) -> Bytes {
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        WatchResponse { header, events, ..WatchResponse::default() }.encode_to_vec().into()
    }

    #[test]
    fn changes_and_deletions_need_the_previous_value() {
        let has_previous = |event: Event| Delivery::of(&event, 0).has_previous;
        assert!(has_previous(event(EventType::Put, 5, 1, false)));
        assert!(has_previous(event(EventType::Put, 5, 2, true)));
        assert!(!has_previous(event(EventType::Put, 5, 2, false)));
        assert!(!has_previous(event(EventType::Delete, 5, 0, false)));
    }

    #[tokio::test]
    async fn a_cache_is_as_new_as_its_last_event_or_progress() {
        let cache = Cache::new("pods");
        let mut delivered = Vec::new();
        let mut deliver = |events: &[Delivery]| {
            delivered.extend(events.iter().map(|event| (event.revision, event.is_late)));
        };
        // The header may be newer than the events, because later ones may follow in another message.
        let events = vec![event(EventType::Put, 5, 1, false), event(EventType::Put, 6, 2, true)];
        cache.receive(response(9, events), &mut deliver).unwrap();
        cache.wait_for(6).await.unwrap();
        assert_eq!(*cache.revision.borrow(), 6);
        cache.receive(response(8, vec![]), &mut deliver).unwrap();
        cache.wait_for(8).await.unwrap();
        // That event should have come before the progress.
        cache.receive(response(8, vec![event(EventType::Put, 7, 1, false)]), &mut deliver).unwrap();
        assert_eq!(delivered, [(5, false), (6, false), (7, true)]);
        assert_eq!(cache.waiting.load(Ordering::Relaxed), 0);
    }
}
