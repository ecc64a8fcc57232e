//! The watch service: streams on the client's thread, served by the watch hub of that thread.
//!
//! Each client thread has one [`LocalHub`]: a [`Hub`] without I/O and the wakers of its streams. It is not shared, so
//! it needs no lock. The commit loop only notifies it of watched changes through the mailbox; the hub then reads the
//! events from the store's history. The output of a stream is buffered in the hub until the connection can send it.
//! When the buffer is full, the hub stops delivering to this stream, and [`run_hub`] lets it catch up later.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb::watch_request::RequestUnion;
use retcd_api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use retcd_http_server::grpc::{Credentials, MessageReader, MessageStream, Metadata};
use retcd_http_server::memory_budget::{self, Use};
use retcd_ports::calls::Requests;
use retcd_state_machine::auth::{Action, Identity};
use retcd_state_machine::watch::{self, History, Hub, StreamId, Topic};
use tokio::sync::Notify;

use super::Services;
use super::watch_counts::{WatchCounts, first_key};
use super::watch_history::HubHistory;
use super::watch_throttle::WatchThrottle;
use crate::calls::{StreamAccess, decode, guard, logged_calls};
use crate::node::{DiskReads, Node, ThreadState};

/// Limit of a stream's unread output, beyond which the hub stops delivering to it.
const STREAM_BUFFER_BYTES: usize = 1 << 20;
/// Limit of the output that is taken from the hub at once.
const OUTPUT_BYTES_MAX: usize = 64 << 10;
/// Records that the hub reads in one slice, between other work of the thread.
const CATCH_UP_BUDGET: usize = 2000;
/// A client that reads nothing for this long loses its stream, if other watchers need the memory.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

const ACCESS_ENDED: &str =
    "etcdserver: permission denied: the login or the permissions of this watch stream have changed";

thread_local! {
    static HUB: RefCell<Option<Box<LocalHub>>> = const { RefCell::new(None) };
}

/// The hub of one client thread.
pub(crate) struct LocalHub {
    hub: Hub,
    store: HubHistory,
    counts: WatchCounts,
    /// The connections to wake when their stream has output.
    wakers: BTreeMap<StreamId, Waker>,
    /// Wakes [`run_hub`] when a stream has to catch up.
    work: Arc<Notify>,
    /// Wakes [`load_history`].
    needs_disk: Arc<Notify>,
    runtime: u16,
    streams: usize,
    /// The bytes reserved from the memory budget.
    held_bytes: usize,
    /// The member is stopping: every stream ends at its next poll.
    is_stopping: bool,
    /// See [`sweep`].
    lacks_space: bool,
    /// Streams that this member has closed, with the reason, until their calls end.
    evicted: BTreeMap<StreamId, &'static str>,
    /// The member's metadata version when all streams were last woken to check their access.
    metadata_version: u64,
    next_stall_check: Duration,
    progress_interval: Duration,
}

/// A thread's hub while that thread runs disk jobs.
#[derive(Default)]
pub(crate) struct ParkedHub(Option<Box<LocalHub>>);

impl ThreadState for ParkedHub {
    fn leave() -> Self {
        ParkedHub(HUB.take())
    }

    fn enter(self) {
        HUB.set(self.0);
    }
}

impl LocalHub {
    /// Gives the current thread its hub.
    pub(crate) fn install(services: &Services, runtime: u16) {
        let store = HubHistory::new(services.node.clone(), services.reader.clone());
        let config = watch::Config {
            cluster_id: services.node.local.cluster_id(),
            member_id: services.node.local.member_id(),
            fragment_bytes: services.config.max_receive_bytes(),
            stream_buffer_bytes: STREAM_BUFFER_BYTES,
            hub_buffer_bytes: hub_buffer_bytes(&services.node),
        };
        let hub = Hub::new(config, store.current_revision())
            .routed_by(services.node.channels.router.clone(), runtime);
        let hub = LocalHub {
            hub,
            store,
            counts: WatchCounts::default(),
            wakers: BTreeMap::new(),
            work: Arc::new(Notify::new()),
            needs_disk: Arc::default(),
            runtime,
            streams: 0,
            held_bytes: 0,
            is_stopping: false,
            lacks_space: false,
            evicted: BTreeMap::new(),
            metadata_version: 0,
            next_stall_check: Duration::ZERO,
            progress_interval: services.config.watch_progress_notify_interval,
        };
        HUB.set(Some(Box::new(hub)));
    }

    fn with<T>(act: impl FnOnce(&mut LocalHub) -> T) -> T {
        HUB.with_borrow_mut(|local| {
            act(local.as_mut().expect("every client thread installs its hub before it serves"))
        })
    }

    fn open_stream(&mut self) -> StreamId {
        self.streams += 1;
        if self.streams == 1 {
            self.store.node.channels.mailboxes()[usize::from(self.runtime)].set_has_watchers(true);
        }
        // Up to 10% more, so that streams that were opened together do not all send progress at once.
        let jitter = self.progress_interval / 10 * fastrand::u32(0..=100) / 100;
        // `run_hub` must update when the next progress notification is due.
        self.work.notify_one();
        self.hub.open_stream(self.progress_interval + jitter, self.store.node.local.now())
    }

    fn close_stream(&mut self, id: StreamId) {
        self.counts.close(&self.hub, id);
        self.hub.close_stream(id);
        self.wakers.remove(&id);
        self.evicted.remove(&id);
        self.notify_if_behind();
        self.streams -= 1;
        if self.streams == 0 {
            self.store.node.channels.mailboxes()[usize::from(self.runtime)].set_has_watchers(false);
        }
        self.publish_counters();
    }

    fn notify_if_behind(&self) {
        if self.hub.is_behind() {
            self.work.notify_one();
        }
    }

    /// Follows the memory budget, and closes stalled streams while others need their memory.
    fn limit_buffers(&mut self) {
        self.hub.resize_buffers(hub_buffer_bytes(&self.store.node));
        let now = self.store.node.local.now();
        if now >= self.next_stall_check {
            self.next_stall_check = now + STALL_TIMEOUT;
            let before = self.evicted.len();
            let mut stalled = self.hub.stalled_streams().into_iter();
            let is_short = self.store.node.local.account().plan().is_short;
            while let Some(id) = stalled.next().filter(|_| is_short || self.hub.is_starved()) {
                self.evict(
                    id,
                    "etcdserver: the watch stream was not read, and its memory is needed",
                );
            }
            let streams = self.evicted.len() - before;
            if streams > 0 {
                tracing::warn!(streams, "closed watch streams that are not read, to free memory");
            }
        }
        self.notify_if_behind();
    }

    /// Drops the watchers and the unread output of a stream, which then ends with `Unavailable`.
    /// Clients resume their watches after the last event that they have read.
    fn evict(&mut self, id: StreamId, reason: &'static str) {
        self.counts.close(&self.hub, id);
        self.hub.close_stream(id);
        self.evicted.insert(id, reason);
        self.wakers.remove(&id).into_iter().for_each(Waker::wake);
    }

    fn request(&mut self, id: StreamId, request: WatchRequest) {
        let result = self.hub.request(id, request, &self.store);
        self.store.or_fail(result);
        self.notify_if_behind();
        // Advancing the hub may have produced output for other streams.
        self.wake_ready();
        self.publish_counters();
    }

    /// Creates a watcher of a client, if the limits allow it.
    fn create(
        &mut self,
        id: StreamId,
        create: &WatchCreateRequest,
        author: &[u8],
    ) -> Result<(), RpcError> {
        if self.store.node.local.memory().is_exhausted() {
            return Err(memory_budget::refusal());
        }
        self.counts.update(&self.store.reader, &self.hub);
        self.counts.admit(&self.hub, id, author, first_key(create))?;
        let before = self.hub.watcher_count(id);
        self.request(
            id,
            WatchRequest { request_union: Some(RequestUnion::CreateRequest(create.clone())) },
        );
        if self.hub.watcher_count(id) == before {
            self.counts.undo_admit(author, first_key(create));
        }
        Ok(())
    }

    /// Refuses a create request, with this error as the reason.
    fn refuse(&mut self, id: StreamId, error: &RpcError) {
        self.advance();
        let reason = format!("rpc error: code = {} desc = {}", error.code(), error.message());
        self.hub.refuse(id, &reason, &self.store);
        self.wake_ready();
        self.publish_counters();
    }

    /// Output of a stream; an error when the member is stopping. `None`: no output yet.
    fn take_output(&mut self, id: StreamId, bytes_max: usize) -> Option<Result<Bytes, RpcError>> {
        // After a storage failure the output may have gaps, and must not be sent.
        if self.store.node.failures.failed().is_some() {
            return Some(Err(RpcError::Stopped));
        }
        let Some(output) = self.hub.take_output(id, bytes_max) else {
            if self.lacks_space {
                return Some(Err(guard::no_entries()));
            }
            if let Some(reason) = self.evicted.get(&id) {
                return Some(Err(RpcError::other(Code::Unavailable, *reason)));
            }
            return self.is_stopping.then_some(Err(RpcError::Stopped));
        };
        self.notify_if_behind();
        retcd_failpoints::hit("beforeSendWatchResponse");
        Some(Ok(output))
    }

    fn advance(&mut self) {
        let result = self.hub.advance(&self.store);
        self.store.or_fail(result);
    }

    /// Does one bounded slice of work. Returns whether there is more.
    fn run_slice(&mut self) -> bool {
        self.advance();
        let result = self.hub.catch_up(&self.store, CATCH_UP_BUDGET);
        let has_more = self.store.or_fail(result);
        if self.store.has_wanted() {
            self.needs_disk.notify_one();
        }
        self.wake_ready();
        self.publish_counters();
        has_more
    }

    /// Sends the progress notifications that are due.
    fn notify_progress(&mut self) {
        self.advance();
        let result = self.hub.notify_progress(self.store.node.local.now(), &self.store);
        self.store.or_fail(result);
        self.notify_if_behind();
        self.wake_ready();
    }

    fn wake_all(&mut self) {
        std::mem::take(&mut self.wakers).into_values().for_each(Waker::wake);
    }

    fn wake_ready(&mut self) {
        for id in self.hub.ready_streams() {
            if let Some(waker) = self.wakers.remove(&id) {
                waker.wake();
            }
        }
    }

    fn publish_counters(&mut self) {
        let counters = self.hub.counters();
        let held = std::mem::replace(&mut self.held_bytes, counters.pending_bytes);
        self.store.node.local.memory().change(Use::Watches, held, counters.pending_bytes);
        self.store.node.clients.set_watch_counters(self.runtime, counters);
        if let Some(topics) = self.hub.changed_topics() {
            self.store.node.channels.mailboxes()[usize::from(self.runtime)].set_topics(topics);
        }
    }
}

/// The hubs share a quarter of the request budget.
fn hub_buffer_bytes(node: &Node) -> usize {
    node.local.memory().largest_request() / node.channels.mailboxes().len()
}

/// Delivers new events, and the progress notifications that `reads` trigger, on this thread's hub. Called by the mailbox task.
pub(crate) fn deliver_events(reads: &BTreeMap<Topic, i64>) {
    LocalHub::with(|local| {
        for (topic, revision) in reads {
            local.hub.note_read(*topic, *revision);
        }
        let has_more = local.run_slice();
        if local.hub.next_prompt().is_some() {
            local.notify_progress();
        }
        if has_more || local.hub.next_prompt().is_some() {
            local.work.notify_one();
        }
    });
}

/// Ends all streams of this thread, because the member is stopping.
pub(crate) fn end_streams() {
    LocalHub::with(|local| {
        local.is_stopping = true;
        local.wake_all();
    });
}

/// Periodic work: limits the buffers, publishes the counters, recounts the watches for a new limit
/// table, and lets idle streams check their access.
///
/// Ends this thread's streams while this follower drops entries because its disk is full. An etcd
/// member exits then, so all its watches move, not only those that require a leader.
pub(crate) fn sweep(lacks_space: bool) {
    HUB.with_borrow_mut(|local| {
        let Some(local) = local else { return };
        local.counts.update(&local.store.reader, &local.hub);
        local.limit_buffers();
        local.publish_counters();
        local.lacks_space = lacks_space;
        let version = local.store.reader.metadata_version();
        if std::mem::replace(&mut local.metadata_version, version) != version || lacks_space {
            local.wake_all();
        }
    });
}

/// Lets slow streams of this thread catch up, a slice at a time, and sends periodic progress notifications.
pub(crate) async fn run_hub() {
    let work = LocalHub::with(|local| local.work.clone());
    loop {
        let next_progress = LocalHub::with(|local| {
            let due = local.hub.next_progress();
            due.map(|due| due.saturating_sub(local.store.node.local.now()))
        });
        tokio::select! {
            () = work.notified() => {}
            () = tokio::time::sleep(next_progress.unwrap_or(Duration::from_secs(3600))) => LocalHub::with(LocalHub::notify_progress),
        }
        while LocalHub::with(LocalHub::run_slice) {
            tokio::task::yield_now().await;
        }
    }
}

/// Reads the records from the disk that this thread's hub waits for, and delivers them.
pub(crate) async fn load_history(disk_reads: Arc<DiskReads>) {
    let needs_disk = LocalHub::with(|local| local.needs_disk.clone());
    loop {
        needs_disk.notified().await;
        let Some(read) = LocalHub::with(|local| local.store.wanted_read()) else { continue };
        let Ok(slice) = disk_reads.run(Duration::MAX, read).await else { return };
        LocalHub::with(|local| {
            local.store.set_loaded(Some(slice));
            if local.run_slice() {
                local.work.notify_one();
            }
            local.store.set_loaded(None);
        });
    }
}

/// A stream of this thread's hub. Closed when dropped.
struct HubStream(StreamId);

impl HubStream {
    fn open() -> Self {
        HubStream(LocalHub::with(LocalHub::open_stream))
    }
}

impl Drop for HubStream {
    fn drop(&mut self) {
        // While a thread ends, its hub may be dropped before its streams.
        let _ = HUB.try_with(|local| {
            if let Ok(mut local) = local.try_borrow_mut()
                && let Some(local) = local.as_mut()
            {
                local.close_stream(self.0);
            }
        });
    }
}

/// A watch by a service of this member, through the same hub but without a connection.
///
/// It must be polled on the thread that opened it.
pub(super) struct Subscription {
    in_hub: HubStream,
    frames: MessageReader,
}

impl Subscription {
    pub(super) fn open(watchers: impl IntoIterator<Item = WatchCreateRequest>) -> Self {
        let in_hub = HubStream::open();
        LocalHub::with(|local| {
            for watcher in watchers {
                let request_union = Some(RequestUnion::CreateRequest(watcher));
                local.request(in_hub.0, WatchRequest { request_union });
            }
        });
        // No size limit: events are no larger than the requests that wrote them.
        Subscription { in_hub, frames: MessageReader::new(usize::MAX, false) }
    }

    /// The next response with events, or the cancellation of a watcher whose start revision is compacted.
    ///
    /// # Errors
    /// The member is stopping.
    pub(super) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<WatchResponse, RpcError>> {
        loop {
            while let Some(message) = self.frames.next_message()? {
                let response: WatchResponse = decode(message)?;
                if response.canceled || !response.events.is_empty() {
                    return Poll::Ready(Ok(response));
                }
            }
            self.frames.push(ready!(self.poll_output(context))?);
        }
    }

    fn poll_output(&self, context: &mut Context<'_>) -> Poll<Result<Bytes, RpcError>> {
        let id = self.in_hub.0;
        LocalHub::with(|local| {
            if let Some(output) = local.take_output(id, OUTPUT_BYTES_MAX) {
                return Poll::Ready(output);
            }
            local.wakers.insert(id, context.waker().clone());
            Poll::Pending
        })
    }
}

/// One watch stream of a client.
pub(super) struct Stream {
    services: Arc<Services>,
    metadata: Metadata,
    in_hub: HubStream,
    requests: Requests,
    /// The create request that is being authorized.
    authorization: Option<Authorization>,
    /// The access granted to the first watcher. All watchers have the same credentials.
    access: Option<StreamAccess>,
    /// No more requests are read, after the last or an invalid one. Events are still sent.
    is_half_closed: bool,
    throttle: WatchThrottle,
}

struct Authorization {
    create: WatchCreateRequest,
    result: Pin<Box<dyn Future<Output = Authorized> + Send>>,
}

/// The user, if there is one, and the access to check later.
type Authorized = Result<(Option<Identity>, StreamAccess), RpcError>;

/// Checks that the client may read the watched range.
async fn authorize_watch(
    services: Arc<Services>,
    credentials: Credentials,
    create: WatchCreateRequest,
) -> Authorized {
    let action = Action::Read { key: first_key(&create), range_end: &create.range_end };
    StreamAccess::authorize(&services.calls, &credentials, action).await
}

impl Stream {
    pub(super) fn open(services: &Arc<Services>, metadata: &Metadata, requests: Requests) -> Self {
        Stream {
            services: services.clone(),
            metadata: metadata.clone(),
            in_hub: HubStream::open(),
            requests,
            authorization: None,
            access: None,
            is_half_closed: false,
            throttle: WatchThrottle::default(),
        }
    }

    /// Executes a request, or starts the authorization that it needs first.
    fn receive(&mut self, local: &mut LocalHub, request: WatchRequest) {
        match request.request_union {
            // A negative start revision is refused without authorization.
            Some(RequestUnion::CreateRequest(create)) if create.start_revision >= 0 => {
                if !self.services.reader.auth_is_enabled() {
                    let access = StreamAccess::unauthenticated(&self.metadata.credentials());
                    return self.create(local, &create, Ok((None, access)));
                }
                let (services, credentials) = (self.services.clone(), self.metadata.credentials());
                let result = Box::pin(authorize_watch(services, credentials, create.clone()));
                self.authorization = Some(Authorization { create, result });
            }
            request_union => {
                // The unread events of a cancelled watcher are still sent, and not checked again.
                local.advance();
                self.check_access(local);
                if let Some(RequestUnion::CancelRequest(cancel)) = &request_union {
                    local.counts.cancel(&local.hub, self.in_hub.0, cancel.watch_id);
                }
                local.request(self.in_hub.0, WatchRequest { request_union });
            }
        }
    }

    /// Ends the stream if its user has lost the right to any of its watchers.
    ///
    /// Go's client would close the channel of a cancelled watcher without an error. After the end
    /// of the stream it creates all watchers again, and reports those that are refused.
    fn check_access(&mut self, local: &mut LocalHub) {
        let Some(access) = &mut self.access else { return };
        let ranges = local.hub.watched_ranges(self.in_hub.0, None);
        let reads = ranges.map(|(key, range_end)| Action::Read { key, range_end });
        if access.check(&self.services.calls, reads).is_err() {
            self.access = None;
            local.evict(self.in_hub.0, ACCESS_ENDED);
        }
    }

    fn create(&mut self, local: &mut LocalHub, create: &WatchCreateRequest, caller: Authorized) {
        let created = caller.and_then(|(caller, access)| {
            self.access.get_or_insert(access);
            let author = guard::author(self.metadata.origin.as_deref(), caller.as_ref());
            local.create(self.in_hub.0, create, author.name)
        });
        logged_calls::note_watch(
            &self.services.calls,
            &self.metadata,
            create,
            created.as_ref().err(),
        );
        if let Err(error) = created {
            local.refuse(self.in_hub.0, &error);
        }
    }

    /// Executes or refuses the request that is being authorized, if there is one, once the result is known.
    fn poll_authorization(&mut self, local: &mut LocalHub, context: &mut Context<'_>) -> Poll<()> {
        if let Some(authorization) = &mut self.authorization {
            let outcome = ready!(authorization.result.as_mut().poll(context));
            if let Some(Authorization { create, .. }) = self.authorization.take() {
                self.create(local, &create, outcome);
            }
        }
        Poll::Ready(())
    }

    /// Reads requests while the hub accepts them for this stream.
    fn read_requests(
        &mut self,
        local: &mut LocalHub,
        context: &mut Context<'_>,
    ) -> Result<(), RpcError> {
        while !self.is_half_closed && local.hub.accepts_requests(self.in_hub.0) {
            if self.poll_authorization(local, context).is_pending() {
                break;
            }
            match self.requests.poll_next(context) {
                Poll::Pending => break,
                Poll::Ready(None) => self.is_half_closed = true,
                Poll::Ready(Some(message)) => self.receive(local, decode(message?)?),
            }
        }
        Ok(())
    }
}

impl MessageStream for Stream {
    fn poll_messages(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        LocalHub::with(|local| {
            loop {
                if let Err(error) = self.read_requests(local, context) {
                    self.is_half_closed = true;
                    return Poll::Ready(Some(Err(error)));
                }
                self.check_access(local);
                let id = self.in_hub.0;
                let author =
                    if self.services.reader.has_limits() { local.counts.author(id) } else { &[] };
                let admitted = self.throttle.poll_admit(
                    context,
                    &self.services,
                    (&local.hub, id),
                    author,
                    OUTPUT_BYTES_MAX,
                );
                let bytes = if let Poll::Ready(bytes) = admitted { bytes } else { 0 };
                if let Some(output) = local.take_output(id, bytes) {
                    self.throttle.count_sent(output.as_ref().map_or(0, Bytes::len));
                    return Poll::Ready(Some(output));
                }
                // Taking output has freed the buffer: read requests that were held back while it was full.
                if admitted.is_pending() || self.is_half_closed || local.hub.accepts_requests(id) {
                    local.wakers.insert(id, context.waker().clone());
                    return Poll::Pending;
                }
            }
        })
    }

    fn poll_ending(&mut self, context: &mut Context<'_>) -> Poll<()> {
        LocalHub::with(|local| {
            self.check_access(local);
            if local.lacks_space || local.evicted.contains_key(&self.in_hub.0) {
                return Poll::Ready(());
            }
            local.wakers.insert(self.in_hub.0, context.waker().clone());
            Poll::Pending
        })
    }
}
