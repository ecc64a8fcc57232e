//! Outbox: the output of one client's watch stream. The ranges write to it, the client's connection reads it.
//!
//! All answers of a stream go through it in order, so progress is never ahead of an event. A watcher whose outbox is full
//! is parked here: it is detached from its range until the client has drained half of the outbox.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{ResponseHeader, WatchResponse};
use retcd_http_server::grpc::push_message;
use retcd_http_server::memory_budget::{MemoryBudget, Use};

use super::range::{KeyRange, Receiver};
use crate::grpc_proxy::wake_list::WakeList;

/// The most unread bytes per stream. One answer may exceed the limit.
const BYTES_MAX: usize = 1 << 20;
/// The limit while all streams together use much memory.
const BYTES_MAX_SHORT: usize = 8 << 10;
/// The most bytes that the connection takes at once.
const TAKEN_BYTES_MAX: usize = 64 << 10;
const COUNTED_STEP: usize = 4 << 10;
/// The watch id of answers that are for no watch, or for all of the stream.
const NO_WATCH_ID: i64 = -1;

pub(super) struct Outbox {
    state: Mutex<State>,
    /// The wake list of the thread that serves the connection.
    wake_list: Option<Arc<WakeList>>,
    memory: Arc<MemoryBudget>,
}

#[derive(Default)]
struct State {
    output: BytesMut,
    /// The waker of the connection that waits for output.
    reader: Option<Waker>,
    /// The error that ends the stream once the output is drained.
    end: Option<RpcError>,
    parked: Vec<(KeyRange, Receiver)>,
    /// The client has gone.
    is_closed: bool,
    awaited: Option<AwaitedProgress>,
    /// The highest revision of the events since a watch last ended.
    newest_event: i64,
    /// Watches that the proxy has canceled, and the client has not. They report no progress.
    canceled: BTreeSet<i64>,
}

/// A progress notification that the client has asked for.
struct AwaitedProgress {
    /// The watches whose ranges have not reported yet.
    missing: BTreeSet<i64>,
    /// The reported header with the lowest revision.
    header: Option<ResponseHeader>,
}

impl Outbox {
    /// Must be called on the thread that serves the connection.
    pub(super) fn new(memory: Arc<MemoryBudget>) -> Self {
        Outbox { state: Mutex::default(), wake_list: WakeList::of_this_thread(), memory }
    }

    fn bytes_max(&self) -> usize {
        let is_short = self.memory.held(Use::Watches) >= self.memory.largest_request();
        if is_short { BYTES_MAX_SHORT } else { BYTES_MAX }
    }

    /// Whether the next request of the client should be read.
    pub(super) fn accepts_requests(&self) -> bool {
        self.state.lock().output.len() < self.bytes_max()
    }

    /// Lets `write` append events up to `revision`. `None` when the outbox is full.
    pub(super) fn put(
        &self,
        revision: i64,
        write: impl FnOnce(&mut BytesMut) -> usize,
    ) -> Option<usize> {
        let mut state = self.state.lock();
        (state.output.len() < self.bytes_max()).then(|| {
            state.newest_event = state.newest_event.max(revision);
            self.write(&mut state, write)
        })
    }

    /// Appends an answer without events.
    pub(super) fn put_control(&self, answer: &WatchResponse) {
        self.write(&mut self.state.lock(), |output| push_message(output, answer));
    }

    /// Appends the refusal of a request to watch.
    pub(super) fn refuse(&self, header: Option<ResponseHeader>, reason: &str) {
        self.put_control(&WatchResponse {
            header: Some(header.unwrap_or_default()),
            watch_id: NO_WATCH_ID,
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..Default::default()
        });
    }

    /// Ends the stream.
    pub(super) fn end(&self, error: RpcError) {
        let mut state = self.state.lock();
        state.end.get_or_insert(error);
        self.wake(&mut state);
    }

    fn write<T>(&self, state: &mut State, write: impl FnOnce(&mut BytesMut) -> T) -> T {
        let before = state.output.len();
        let written = write(&mut state.output);
        self.memory.change(Use::Watches, counted(before), counted(state.output.len()));
        if state.output.len() > before {
            self.wake(state);
        }
        written
    }

    fn wake(&self, state: &mut State) {
        let Some(reader) = state.reader.take() else { return };
        match &self.wake_list {
            Some(list) => list.wake(reader),
            None => reader.wake(),
        }
    }

    /// Takes output; the error ends the stream.
    pub(super) fn poll_take(&self, context: &mut Context<'_>) -> Poll<Result<Bytes, RpcError>> {
        let mut state = self.state.lock();
        let before = state.output.len();
        if before == 0 {
            if let Some(end) = &state.end {
                return Poll::Ready(Err(end.clone()));
            }
            state.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        let taken = if before > TAKEN_BYTES_MAX {
            state.output.split_to(TAKEN_BYTES_MAX)
        } else {
            // Take the allocation too, so that an idle stream holds no memory.
            std::mem::take(&mut state.output)
        };
        self.memory.change(Use::Watches, counted(before), counted(state.output.len()));
        Poll::Ready(Ok(taken.freeze()))
    }

    /// Ready once an error is going to end the stream.
    pub(super) fn poll_ending(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if state.end.is_some() {
            return Poll::Ready(());
        }
        state.reader = Some(context.waker().clone());
        Poll::Pending
    }

    /// Parks a watcher until the client has drained its full outbox.
    pub(super) fn park(&self, range: KeyRange, receiver: Receiver) {
        let mut state = self.state.lock();
        if !state.is_closed {
            state.parked.push((range, receiver));
            // The client may have read everything since.
            self.wake(&mut state);
        }
    }

    /// Drops the parked watchers, whose references would keep this outbox alive.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        let parked = std::mem::take(&mut state.parked);
        drop(state);
        drop(parked);
    }

    /// Takes all parked watchers once half of the outbox is free; otherwise none.
    pub(super) fn unpark(&self) -> Vec<(KeyRange, Receiver)> {
        let mut state = self.state.lock();
        if state.parked.is_empty() || state.output.len() > self.bytes_max() / 2 {
            return Vec::new();
        }
        std::mem::take(&mut state.parked)
    }

    /// Removes an ended watch from the parked watchers and from the pending progress request.
    pub(super) fn forget(&self, watch_id: i64) {
        let mut state = self.state.lock();
        state.parked.retain(|(_, receiver)| receiver.watch_id != watch_id);
        state.canceled.remove(&watch_id);
        self.stop_awaiting(&mut state, watch_id);
    }

    /// Records that the proxy has canceled a watch.
    pub(super) fn canceled(&self, watch_id: i64) {
        let mut state = self.state.lock();
        state.canceled.insert(watch_id);
        self.stop_awaiting(&mut state, watch_id);
    }

    fn stop_awaiting(&self, state: &mut State, watch_id: i64) {
        if let Some(awaited) = &mut state.awaited {
            awaited.missing.remove(&watch_id);
            self.report(state);
        }
        // The watch may have ended for a restore, after which revisions are lower.
        state.newest_event = 0;
    }

    /// Starts a progress request for `watches`, which are all watches of the stream.
    pub(super) fn await_progress(&self, watches: impl Iterator<Item = i64>) {
        let mut state = self.state.lock();
        let missing = watches.filter(|id| !state.canceled.contains(id)).collect();
        state.awaited = Some(AwaitedProgress { missing, header: None });
    }

    /// Adds a watch to the pending progress request, whose answer will apply to it too. Returns
    /// whether there is such a request.
    pub(super) fn also_await(&self, watch_id: i64) -> bool {
        self.state.lock().awaited.as_mut().map(|awaited| awaited.missing.insert(watch_id)).is_some()
    }

    /// Records that a watch has received all events up to the revision of `header`.
    pub(super) fn progressed(&self, watch_id: i64, header: ResponseHeader) {
        let mut state = self.state.lock();
        let Some(awaited) = &mut state.awaited else { return };
        if awaited.missing.remove(&watch_id) {
            let oldest = awaited.header.filter(|oldest| oldest.revision <= header.revision);
            awaited.header = Some(oldest.unwrap_or(header));
            self.report(&mut state);
        }
    }

    /// Sends the requested progress notification, if all watches have reported.
    fn report(&self, state: &mut State) {
        let is_complete = |awaited: &mut AwaitedProgress| awaited.missing.is_empty();
        let Some(awaited) = state.awaited.take_if(is_complete) else { return };
        // etcd's client would resume a watch that is further from here, and repeat its events. So
        // the request stays unanswered, as at a member while a watch lags.
        if awaited.header.is_some_and(|header| header.revision >= state.newest_event) {
            let (header, watch_id) = (awaited.header, NO_WATCH_ID);
            let answer = WatchResponse { header, watch_id, ..Default::default() };
            self.write(state, |output| push_message(output, &answer));
        }
    }
}

/// Rounds a size down for the memory budget, so that its shared counters are updated less often.
fn counted(bytes: usize) -> usize {
    bytes / COUNTED_STEP * COUNTED_STEP
}

impl Drop for Outbox {
    fn drop(&mut self) {
        self.memory.change(Use::Watches, counted(self.state.get_mut().output.len()), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Answers a progress request for one watch. Returns whether the client is notified.
    fn is_reported(outbox: &Outbox, revision: i64) -> bool {
        outbox.await_progress([1].into_iter());
        outbox.progressed(1, ResponseHeader { revision, ..Default::default() });
        outbox.poll_take(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn progress_is_not_older_than_a_delivered_event() {
        let outbox = Outbox::new(Arc::new(MemoryBudget::new(1 << 30)));
        outbox.put(7, |_| 0);
        assert!(!is_reported(&outbox, 6));
        assert!(is_reported(&outbox, 7));
        // A restore cancels the watches, and revisions start lower.
        outbox.canceled(2);
        assert!(is_reported(&outbox, 3));
    }
}
