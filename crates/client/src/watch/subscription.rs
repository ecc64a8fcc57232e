//! A single watch.
//!
//! A [`Watcher`](crate::Watcher) carries many watches over one stream and returns every answer of the server. A
//! subscription is one watch on a stream that all subscriptions of a client share: it returns events, and an error when
//! the watch ends.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use retcd_api::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};

use crate::seen::Seen;
use crate::watch::hub::{Command, Slot, Taken};
use crate::watch::start::Start;
use crate::{Client, Error, namespace};

/// A single watch, which resumes after a lost connection without missing or repeating events. Ends when it is dropped.
///
/// - **Revisions.** The events of a revision arrive together, also if the server has split them
///   into fragments.
/// - **Quiet watches.** The client requests progress every 3 s, or less often from an overloaded
///   member, so a watch without events resumes from a recent revision and survives compactions.
///   The member must run retcd, or etcd 3.4.31, 3.5.13 or later. With an older one,
///   `CachedMirror::reached` may read all keys again.
/// - **Slow readers.** All subscriptions of a client share one stream. When 64 responses wait for
///   a reader, its watch is canceled at the server, and resumed once they are read. Other watches
///   are not affected.
/// - **Errors.** A watch ends with `Compacted` if its next events are compacted, with `NoLeader`
///   if the client was made with `needing_leader`, or with `PermissionDenied`. As in etcd, the
///   permission is checked only when a watch starts or resumes.
///
/// A subscription is also a `Stream` of the `futures` crate. [`Client::watcher`] gives access to
/// every response of the server.
#[derive(Debug)]
pub struct Subscription {
    pub(crate) slot: Arc<Slot>,
    /// Only used to resume the watch.
    client: Client,
    has_ended: bool,
}

impl Client {
    /// Watches one key or range. The timeout of the client does not apply.
    ///
    /// When this returns, the watch sees every later write: without a start revision it waits until a
    /// member has created the watch. If that fails, [`Subscription::next`] returns the error.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), retcd_client::Error> {
    /// use retcd_client::{Client, Watch};
    ///
    /// let client = Client::builder(["127.0.0.1:2379"]).build()?;
    /// let mut job = client.watch(Watch::key("job")).await;
    /// for event in job.next().await?.events {
    ///     println!("{event:?}");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn watch(&self, request: impl Into<WatchCreateRequest>) -> Subscription {
        let request = request.into();
        let starts_now = request.start_revision == 0;
        let mut subscription = self.subscribe(request);
        if starts_now {
            let _ = subscription.created().await;
        }
        subscription
    }

    /// As [`Self::watch`], but never waits.
    pub(crate) fn subscribe(&self, request: impl Into<WatchCreateRequest>) -> Subscription {
        self.watch_after(request, &ResponseHeader::default())
    }

    /// Watches the changes after the read or write that returned `header`, or from the request's
    /// own start revision. Unlike [`Self::watch`], it also notices a
    /// [restore](Subscription::was_restored) before the watch is created. Must run inside a tokio
    /// runtime.
    pub fn watch_after(
        &self,
        request: impl Into<WatchCreateRequest>,
        header: &ResponseHeader,
    ) -> Subscription {
        let mut request = request.into();
        if request.start_revision == 0 && header.revision > 0 {
            request.start_revision = header.revision + 1;
        }
        namespace::add_to_range(&self.namespace, &mut request.key, &mut request.range_end);
        let slot = Arc::<Slot>::default();
        slot.start(self, Start { request, seen: Seen::of(header) });
        Subscription { slot, client: self.clone(), has_ended: false }
    }
}

impl Subscription {
    /// The next events: at least one, and all of a revision together. May be dropped at any point and called again.
    ///
    /// Events that come between calls are queued here, up to a limit; the rest stays at the server, as long as it is
    /// not compacted.
    ///
    /// # Errors
    /// Why the watch has ended, for instance `Compacted` when its next events are compacted. After an error this waits
    /// forever.
    pub async fn next(&mut self) -> Result<WatchResponse, Error> {
        poll_fn(|context| self.poll_events(context)).await
    }

    /// As [`Self::next`], and also returns progress: an answer without events, whose header has a revision up to which
    /// all events have been delivered. Comes now and then with `progress_notify` in the request, and soon after
    /// [`Self::request_progress`]. Asked for it, etcd before 3.4.31 and 3.5.13 may answer ahead of events.
    pub async fn next_or_progress(&mut self) -> Result<WatchResponse, Error> {
        poll_fn(|context| self.poll_answer(context)).await
    }

    pub(crate) fn poll_events(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<WatchResponse, Error>> {
        loop {
            let reply = ready!(self.poll_answer(context))?;
            if !reply.events.is_empty() {
                return Poll::Ready(Ok(reply));
            }
        }
    }

    fn poll_answer(&mut self, context: &mut Context<'_>) -> Poll<Result<WatchResponse, Error>> {
        self.slot.resume_if_orphaned(&self.client);
        let mut reply = match ready!(self.slot.poll_take(context)) {
            Taken::Answer(reply) => reply,
            Taken::LastAnswer(reply) => {
                self.slot.send(Command::Resume(self.slot.clone()));
                reply
            }
            Taken::End(error) => {
                self.has_ended = true;
                return Poll::Ready(Err(error));
            }
        };
        namespace::strip_events(&self.client.namespace, &mut reply.events);
        Poll::Ready(Ok(reply))
    }

    /// Drops the requested progress of old members, which may be ahead of events. For the gRPC
    /// proxy; not a stable API.
    #[doc(hidden)]
    #[must_use]
    pub fn with_reliable_progress(self) -> Self {
        self.slot.needs_reliable_progress.store(true, Ordering::Relaxed);
        self
    }

    /// Whether the error that ends the watch was returned.
    #[cfg(any(feature = "json", feature = "blocking"))]
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Waits until the server has created the watch, and returns the revision at that time. Later changes are certain
    /// to be seen.
    ///
    /// # Errors
    /// Why the server refuses to watch.
    pub async fn created(&mut self) -> Result<i64, Error> {
        poll_fn(|context| {
            self.slot.resume_if_orphaned(&self.client);
            self.slot.poll_created(context)
        })
        .await
    }

    /// After the error `Compacted`: the revision of the compaction. A watch from there on would succeed. 0 before.
    pub fn compact_revision(&self) -> i64 {
        self.slot.compact_revision()
    }

    /// After the error `Compacted`: whether the cause was a new cluster ID or a revision that went
    /// back. Revisions from before the error then mean nothing.
    pub fn was_restored(&self) -> bool {
        self.slot.was_restored()
    }

    /// A revision up to which all events have been returned; 0 if none is known. It also advances
    /// while the watched keys do not change, and may lag behind the last event.
    pub fn progress_revision(&self) -> i64 {
        self.slot.progress_revision()
    }

    /// Requests a progress notification. It comes once no watch on this stream lags behind.
    pub fn request_progress(&self) {
        self.slot.send(Command::Progress);
    }
}

/// The events, as [`Subscription::next`] returns them. Ends after an error.
impl Stream for Subscription {
    type Item = Result<WatchResponse, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        self.get_mut().poll_events(context).map(Some)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.slot.cancel();
    }
}
