//! Watch requests: create, cancel and progress.

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::watch_create_request::FilterType;
use retcd_api::etcdserverpb::watch_request::RequestUnion;
use retcd_api::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};

use super::History;
use super::hub::{Hub, StreamId};
use super::watcher::{KeyRange, Options, State, Watcher};
use crate::backend::Failure;

/// The watch id of responses that belong to no watcher, or to all watchers of the stream.
pub(super) const NO_WATCH_ID: i64 = -1;

// etcd's texts, which clients compare.
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

impl Hub {
    /// Handles one request of the client: create, cancel or progress. The caller has checked the permission to read the
    /// range. A closed or unknown stream is ignored, as is a request without content.
    pub fn request(
        &mut self,
        stream: StreamId,
        request: WatchRequest,
        history: &impl History,
    ) -> Result<(), Failure> {
        let Some(index) = self.find(stream) else { return Ok(()) };
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                self.advance(history)?;
                if let Err(reason) = self.create(index, &create, history) {
                    self.refuse(stream, reason, history);
                }
                // The router wakes the hub for a new range only from now on.
                self.advance(history)?;
            }
            Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })) => {
                self.cancel(index, watch_id, history);
            }
            Some(RequestUnion::ProgressRequest(_)) => self.request_progress(index, history)?,
            None => {}
        }
        Ok(())
    }

    /// Answers a create request that is refused: created and canceled, watch id -1, with `reason`, which must not be
    /// empty. No id is used up.
    pub fn refuse(&mut self, stream: StreamId, reason: &str, history: &impl History) {
        let Some(index) = self.find(stream) else { return };
        let response = WatchResponse {
            watch_id: NO_WATCH_ID,
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..Default::default()
        };
        self.put_control(index, history.current_revision(), history, response);
    }

    /// The key and range end of each watcher of a stream, or only of the one with this id.
    pub fn watched_ranges(
        &self,
        stream: StreamId,
        only: Option<i64>,
    ) -> impl Iterator<Item = (&[u8], &[u8])> {
        let ids = only.unwrap_or(i64::MIN)..=only.unwrap_or(i64::MAX);
        let watchers = self.find(stream).map(|stream| self.streams[stream].watchers.range(ids));
        let interests = watchers.into_iter().flatten().map(|(_, at)| self.watchers[*at].interest);
        interests.map(|it| self.interests.range(it)).map(|range| (&*range.start, range.range_end()))
    }

    pub fn watcher_count(&self, stream: StreamId) -> usize {
        self.find(stream).map_or(0, |stream| self.streams[stream].watchers.len())
    }

    /// Returns the reason when it is refused. The hub has advanced, so every compacted revision is below its next one.
    fn create(
        &mut self,
        stream: u32,
        request: &WatchCreateRequest,
        history: &impl History,
    ) -> Result<(), &'static str> {
        if request.start_revision < 0 {
            return Err(RpcError::Compacted.message());
        }
        let range = KeyRange::from_request(&request.key, &request.range_end).ok_or(EMPTY_RANGE)?;
        let watch_id = self.watch_id(stream, request.watch_id)?;
        let current = history.current_revision();
        let start = request.start_revision;
        let from = if start == 0 { current + 1 } else { start };
        let watcher = Watcher {
            watch_id,
            stream,
            interest: 0,
            position: 0,
            start_revision: start,
            progress_notify: request.progress_notify,
            fragment: request.fragment,
            state: State::Synced,
        };
        let index = self.add_watcher(&range, options(request), from, watcher);
        if from < self.next_revision {
            self.set_state(index, State::Behind { next: from });
        }
        let response = WatchResponse { watch_id, created: true, ..Default::default() };
        self.put_control(stream, current, history, response);
        Ok(())
    }

    /// The id of a new watcher: the requested one, or a free one for 0.
    fn watch_id(&mut self, stream: u32, requested: i64) -> Result<i64, &'static str> {
        let stream = &mut self.streams[stream];
        match requested {
            0 => Ok(stream.choose_watch_id()),
            id if stream.watchers.contains_key(&id) => Err(DUPLICATE_ID),
            id => Ok(id),
        }
    }

    /// An unknown id gets no response.
    fn cancel(&mut self, stream: u32, watch_id: i64, history: &impl History) {
        let Some(watcher) = self.streams[stream].watchers.remove(&watch_id) else { return };
        self.remove_watcher(watcher);
        let response = WatchResponse { watch_id, canceled: true, ..Default::default() };
        self.put_control(stream, history.current_revision(), history, response);
    }
}

fn options(request: &WatchCreateRequest) -> Options {
    let has = |filter: FilterType| request.filters.contains(&i32::from(filter));
    Options {
        no_put: has(FilterType::Noput),
        no_delete: has(FilterType::Nodelete),
        prev_kv: request.prev_kv,
    }
}
