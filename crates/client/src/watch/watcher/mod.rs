//! Watching keys, across broken connections.
//!
//! A [`Watcher`] is one stream with any number of watches on it. It keeps for each watch the revision of the next
//! event; when the stream breaks it opens another one, to the next endpoint, and creates the watches again from there.
//! So a caller sees every event once, in order, whatever happens to members. If the cluster was
//! restored meanwhile, the watch ends as compacted: every application already reloads after that.
//!
//! Invariants
//! - ids are chosen here and never used twice, so a watch keeps its id on every stream;
//! - `next_revision` is above every event that was handed out and not above any that was not: an answer that comes in
//!   fragments counts when the last one is there; earlier ones are dropped when the stream breaks.

mod elections;
mod ids;
mod progress;
mod restores;
#[cfg(test)]
mod tests;
mod tokens;

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb::watch_request::RequestUnion;
use retcd_api::etcdserverpb::{
    ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    WatchResponse,
};
use retcd_api::mvccpb::Event;
use tokio::time::Instant;

use self::ids::{Owner, WatchIds};
use self::progress::Progress;
use crate::attempts::{Attempt, Retry};
use crate::backoff::exponential;
use crate::connection::WATCH;
use crate::connection::responses::Responses;
use crate::error::Failure;
use crate::identity::TOKEN_SPREAD;
use crate::seen::Seen;
use crate::task::Task;
use crate::watch::start::Start;
use crate::{Client, Error, namespace};

/// The longest pause before a broken stream is opened again.
const REOPEN_PAUSE_MAX: Duration = Duration::from_millis(500);

type Replies = Responses<WatchResponse>;

/// Watches that share a stream.
#[derive(Debug)]
pub struct Watcher {
    client: Client,
    stream: Option<(Replies, Progress)>,
    /// The next stream, while it is being opened.
    opening: Option<Opening>,
    /// Watches that have been canceled since, but which that stream will create.
    ended: Vec<i64>,
    watches: BTreeMap<i64, Watch>,
    /// What the server calls them.
    ids: WatchIds,
    /// The creations on the present stream that have no response yet, oldest first. Includes those
    /// of watches that have ended since.
    creations: VecDeque<i64>,
    /// [`Client::replacements`] when the stream began.
    replacements: u64,
    last_id: i64,
    /// Progress requests that no stream has taken yet.
    progress_requests: usize,
    /// Progress requests on the present stream that have no answer yet. Servers leave out some answers.
    unanswered_requests: usize,
    /// Streams that have broken since the last events or progress.
    breaks: u32,
    /// When a member without a leader first refused to resume the watches.
    leaderless_since: Option<Instant>,
    /// Watches whose member reported an older revision than they had seen.
    doubts: Vec<(i64, Seen)>,
    /// The linearizable read that decides this many of the `doubts`.
    verifying: Option<(usize, Task<Result<ResponseHeader, Error>>)>,
    /// Reports that come before the next response of the stream.
    reports: VecDeque<Report>,
    /// Answers that have arrived while [`Self::create`] waited.
    unread: VecDeque<Result<WatchResponse, Error>>,
    /// Tokens that were refused in a row.
    refused_tokens: usize,
    /// Whether the reader handles [`Report::NeedsNewStream`].
    pub(crate) is_shared: bool,
}

/// A task that opens a stream. Ends when it is dropped.
#[derive(Debug)]
struct Opening {
    /// The last watch that is created with the stream.
    last_id: i64,
    task: Task<Result<(Replies, Progress), Error>>,
}

#[derive(Debug)]
struct Watch {
    request: WatchCreateRequest,
    /// Where the watch would go on, on another stream. 0 until the server has named its revision.
    next_revision: i64,
    seen: Seen,
    /// The number of this watch's entries in [`Watcher::doubts`].
    doubts: usize,
    /// The revision of the stream's last progress that applied to this watch.
    progress: i64,
    /// Whether the server has answered the creation on the present stream.
    is_confirmed: bool,
    /// Whether the watch was added to an open stream, whose token may have expired by then.
    has_old_token: bool,
    /// The server's revision at its confirmation.
    confirmed_at: i64,
    /// How many answers to progress requests may still come that were sent before the creation. etcd's servers may send
    /// them after the answer to the creation, and then they say nothing about this watch.
    older_answers: usize,
    /// Whether the last progress of the stream was that of this watch, too.
    has_progress: bool,
    /// The events of an answer whose last fragment is still to come.
    fragments: Vec<Event>,
}

/// What [`Watcher::next_report`] returns.
#[derive(Debug)]
pub(crate) enum Report {
    /// The server has created the watch; the header has its revision at that time.
    Created(WatchResponse),
    /// Events, progress or a cancellation.
    Answer(WatchResponse),
    /// [`Watcher::state`] may have changed for any watch.
    State,
    /// An old member has refused this watch, maybe only for the stream's token. Its other watches
    /// stay: without progress, a quiet one could resume only from a compacted revision.
    NeedsNewStream(i64),
}

impl Client {
    /// Prepares to watch; the stream is opened by the first [`Watcher::next`].
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// use retcd_client::Watch;
    ///
    /// let mut watcher = client.watcher();
    /// let id = watcher.create(Watch::key("a")).await;
    /// watcher.create(Watch::key("b")).await;
    /// let reply = watcher.next().await?;
    /// println!("{} events of {}", reply.events.len(), if reply.watch_id == id { "a" } else { "b" });
    /// # Ok(())
    /// # }
    /// ```
    pub fn watcher(&self) -> Watcher {
        Watcher {
            client: self.clone(),
            stream: None,
            opening: None,
            ended: Vec::new(),
            watches: BTreeMap::new(),
            ids: WatchIds::default(),
            creations: VecDeque::new(),
            replacements: 0,
            last_id: 0,
            progress_requests: 0,
            unanswered_requests: 0,
            breaks: 0,
            leaderless_since: None,
            doubts: Vec::new(),
            verifying: None,
            reports: VecDeque::new(),
            unread: VecDeque::new(),
            refused_tokens: 0,
            is_shared: false,
        }
    }
}

impl Watcher {
    /// Adds a watch and returns its id, which its answers carry. The id in the request is ignored.
    ///
    /// Waits as [`Client::watch`] does, and keeps the answers that arrive meanwhile for
    /// [`Self::next`]. If this is dropped while it waits, the watch stays among the [ids](Self::ids).
    pub async fn create(&mut self, request: impl Into<WatchCreateRequest>) -> i64 {
        let request = request.into();
        let (starts_now, id) = (request.start_revision == 0, self.add(request));
        while starts_now && self.watches.get(&id).is_some_and(|watch| !watch.is_confirmed) {
            match self.next_report().await {
                Ok(Report::Answer(reply)) => self.unread.push_back(Ok(reply)),
                Ok(Report::Created(_) | Report::State | Report::NeedsNewStream(_)) => {}
                Err(error) => self.unread.push_back(Err(error)),
            }
        }
        id
    }

    /// As [`Self::create`], but never waits. For etcdctl; not a stable API.
    #[doc(hidden)]
    pub fn add(&mut self, request: impl Into<WatchCreateRequest>) -> i64 {
        self.begin(Start { request: request.into(), seen: Seen::default() })
    }

    /// Ends a watch. It has no further answers.
    #[allow(clippy::unused_async, reason = "callers should not depend on that it need not wait")]
    pub async fn cancel(&mut self, id: i64) {
        self.end(id);
        self.unread.retain(|answer| !matches!(answer, Ok(reply) if reply.watch_id == id));
    }

    /// As [`Self::add`].
    pub(crate) fn begin(&mut self, Start { mut request, seen }: Start) -> i64 {
        namespace::add_to_range(&self.client.namespace, &mut request.key, &mut request.range_end);
        self.last_id += 1;
        // A stream keeps the user that it began with.
        if self.replacements != self.client.replacements() {
            self.opening = None;
            self.close_stream();
        }
        let has_old_token = self.stream.is_some();
        let watch = Watch { has_old_token, ..Watch::new(request, seen) };
        assert!(self.watches.insert(self.last_id, watch).is_none(), "an id is used once");
        if self.ids.add(self.last_id) {
            self.send_creation(self.last_id);
        }
        self.last_id
    }

    /// Ends a watch and returns the request that would make another one go on where it was. `None` when there is no
    /// such watch.
    pub(crate) fn end(&mut self, id: i64) -> Option<Start> {
        let watch = self.watches.remove(&id)?;
        self.send_end(id);
        if self.opening.as_ref().is_some_and(|opening| id <= opening.last_id) {
            self.ended.push(id);
        }
        let request = WatchCreateRequest { start_revision: watch.next_revision, ..watch.request };
        Some(Start { request, seen: watch.seen })
    }

    /// Requests a progress notification, if there are watches. It has id -1 and no events, and comes once no watch lags
    /// behind.
    #[allow(clippy::unused_async, reason = "callers should not depend on that it need not wait")]
    pub async fn request_progress(&mut self) {
        self.send_progress_request();
    }

    /// As [`Self::request_progress`].
    pub(crate) fn send_progress_request(&mut self) {
        if self.watches.is_empty() {
            return;
        }
        if let Some((_, progress)) = &mut self.stream {
            progress.requested(&self.client);
            self.write_progress_request();
        } else {
            self.progress_requests += 1;
        }
    }

    fn write_progress_request(&mut self) {
        self.unanswered_requests += 1;
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    /// The ids of the watches that are alive.
    pub fn ids(&self) -> impl Iterator<Item = i64> + '_ {
        self.watches.keys().copied()
    }

    /// The next answer: events, progress, or a cancellation.
    ///
    /// Waits forever when there is nothing to watch. May be dropped at any point and called again.
    ///
    /// # Errors
    /// Only those that no other endpoint could help with; they end every watch.
    pub async fn next(&mut self) -> Result<WatchResponse, Error> {
        poll_fn(|context| self.poll_answer(context)).await
    }

    fn poll_answer(&mut self, context: &mut Context<'_>) -> Poll<Result<WatchResponse, Error>> {
        if let Some(answer) = self.unread.pop_front() {
            return Poll::Ready(answer);
        }
        loop {
            if let Report::Answer(reply) = ready!(self.poll_report(context))? {
                return Poll::Ready(Ok(reply));
            }
        }
    }

    /// As [`Self::next`], and also returns creations.
    pub(crate) async fn next_report(&mut self) -> Result<Report, Error> {
        poll_fn(|context| self.poll_report(context)).await
    }

    fn poll_report(&mut self, context: &mut Context<'_>) -> Poll<Result<Report, Error>> {
        loop {
            self.poll_doubts(context);
            if self.stream.as_mut().is_some_and(|(_, progress)| progress.poll_checked(context)) {
                self.apply_progress();
                self.reports.push_back(Report::State);
            }
            if let Some(report) = self.reports.pop_front() {
                return Poll::Ready(Ok(report));
            }
            let result = match &mut self.stream {
                Some((stream, progress)) => {
                    let Poll::Ready(reply) = stream.poll_message(context) else {
                        // etcd's gRPC proxy, which assigns IDs, does not support progress requests.
                        if ready!(progress.poll_due(context, &self.client))
                            && matches!(self.ids, WatchIds::Chosen)
                            && self.watches.values().any(|watch| watch.is_confirmed)
                        {
                            self.write_progress_request();
                        }
                        continue;
                    };
                    receive(reply)
                }
                // Servers send nothing on a stream without watches, not even headers.
                None if self.watches.is_empty() => return Poll::Pending,
                None => ready!(self.poll_open(context)).map(|()| None),
            };
            match result {
                Ok(Some(mut reply)) => {
                    self.leaderless_since = None;
                    if !reply.created {
                        self.breaks = 0;
                    }
                    if !self.take_id(&mut reply) {
                        continue;
                    }
                    if self.is_refused_token(&reply) {
                        if self.is_shared && self.is_stream_too_old_for(&reply) {
                            self.refused_tokens = 0;
                            return Poll::Ready(Ok(Report::NeedsNewStream(reply.watch_id)));
                        }
                        self.reopen_later();
                    } else if let Some(report) = self.record(reply) {
                        return Poll::Ready(Ok(report));
                    }
                }
                Ok(None) => {}
                Err(error)
                    if self.client.reopens_after(&error) || self.waits_for_election(&error) =>
                {
                    tracing::debug!(%error, watches = self.watches.len(), "resuming watches");
                    self.reopen_later();
                }
                Err(error) => {
                    self.stream = None;
                    self.opening = None;
                    (self.breaks, self.leaderless_since) = (0, None);
                    self.watches.clear();
                    return Poll::Ready(Err(error));
                }
            }
        }
    }

    /// Lets the watches resume from the stream's progress, if the member reports it reliably.
    fn apply_progress(&mut self) {
        if self.has_reliable_progress() {
            // Not one later: members send no progress while a start revision is in the future.
            for watch in self.watches.values_mut() {
                watch.next_revision = watch.next_revision.max(watch.progress);
            }
            self.reports.push_back(Report::State);
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn has_reliable_progress(&self) -> bool {
        self.stream.as_ref().is_some_and(|(_, progress)| progress.is_reliable())
    }

    /// Whether the stream's server is known to report progress too early, or not at all.
    pub(crate) fn lacks_progress(&self) -> bool {
        !matches!(self.ids, WatchIds::Chosen)
            || self.stream.as_ref().is_some_and(|(_, progress)| progress.is_unreliable())
    }

    /// Whether a watch is open at a member that has its history, and where it would resume.
    pub(crate) fn state(&self, id: i64) -> Option<(bool, i64)> {
        let watch = self.watches.get(&id)?;
        let is_live = self.stream.is_some() && watch.is_confirmed && watch.doubts == 0;
        Some((is_live, watch.next_revision))
    }

    /// Gives an answer the id of its watch here. Returns whether there is one.
    fn take_id(&mut self, reply: &mut WatchResponse) -> bool {
        match self.ids.translate(reply) {
            Owner::Caller => {}
            Owner::Nobody => return false,
            Owner::Server => {
                self.stream = None;
                // Not later than on the stream that ends.
                let began = reply.header.map_or(0, |header| header.revision);
                for watch in self.watches.values_mut().filter(|watch| watch.next_revision == 0) {
                    watch.next_revision = if began > 0 { began + 1 } else { 0 };
                }
                return false;
            }
        }
        if reply.created {
            // A refusal may lack its id. Creations are answered in order.
            let is_own = |id: &i64| reply.watch_id < 0 || *id == reply.watch_id;
            let own = self.creations.iter().position(is_own);
            reply.watch_id = own.and_then(|at| self.creations.remove(at)).unwrap_or(reply.watch_id);
            if !self.watches.contains_key(&reply.watch_id) && !reply.canceled {
                self.send_end(reply.watch_id);
            }
            if let Some(next) = self.ids.next() {
                self.send_creation(next);
            }
        }
        true
    }

    /// Drops the stream. Another one is opened after a pause.
    fn reopen_later(&mut self) {
        self.close_stream();
        self.breaks = self.breaks.saturating_add(1);
    }

    fn close_stream(&mut self) {
        if let Some((_, progress)) = self.stream.take() {
            self.progress_requests = progress.wanted.min(1);
            self.reports.push_back(Report::State);
        }
        self.watches.values_mut().for_each(|watch| watch.fragments.clear());
    }

    /// Waits for the next stream. A task opens it, so this may be dropped and called again.
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let opening = if let Some(opening) = &mut self.opening {
            opening
        } else {
            let opening = self.begin_to_open();
            self.opening.insert(opening)
        };
        let opened = ready!(Pin::new(&mut opening.task).poll(context));
        let last_id = opening.last_id;
        self.opening = None;
        self.stream = Some(opened.unwrap_or_else(|| Err(ended()))?);
        self.unanswered_requests = 0;
        for watch in self.watches.values_mut() {
            (watch.is_confirmed, watch.older_answers, watch.progress) = (false, 0, 0);
            watch.has_old_token = false;
        }
        // What has changed since the task began.
        for id in std::mem::take(&mut self.ended) {
            self.send_end(id);
        }
        if let WatchIds::Chosen = self.ids {
            let later: Vec<i64> = self.watches.range(last_id + 1..).map(|(&id, _)| id).collect();
            for id in later {
                self.send_creation(id);
            }
        }
        for _ in 0..std::mem::take(&mut self.progress_requests) {
            self.send_progress_request();
        }
        Poll::Ready(Ok(()))
    }

    fn begin_to_open(&mut self) -> Opening {
        let first = self.ids.begin(self.watches.keys().copied());
        (self.creations, self.replacements) = (first.clone().into(), self.client.replacements());
        let first = first.into_iter().filter_map(|id| self.creation(id)).map(wrap).collect();
        self.ended.clear();
        let pause = exponential(self.breaks.saturating_sub(1), REOPEN_PAUSE_MAX);
        let task = Task::spawn(open(self.client.clone(), first, pause, self.refused_tokens > 1));
        Opening { last_id: self.last_id, task }
    }

    /// The request that makes a watch go on where it is.
    fn creation(&self, id: i64) -> Option<RequestUnion> {
        let watch = self.watches.get(&id)?;
        Some(RequestUnion::CreateRequest(WatchCreateRequest {
            start_revision: watch.next_revision,
            watch_id: self.ids.for_creation(id),
            ..watch.request.clone()
        }))
    }

    fn send_creation(&mut self, id: i64) {
        if let Some(creation) = self.creation(id) {
            self.creations.extend(self.stream.as_ref().map(|_| id));
            self.send(creation);
        }
        if let Some(watch) = self.watches.get_mut(&id) {
            watch.older_answers = self.unanswered_requests;
        }
    }

    fn send_end(&mut self, id: i64) {
        if let Some(watch_id) = self.ids.remove(id) {
            self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
        }
    }

    /// Sends, if there is a stream. Without one, or if it breaks, [`Self::poll_open`] sends what is needed to the next one.
    fn send(&self, request: RequestUnion) {
        if let Some((stream, _)) = &self.stream {
            stream.send(&wrap(request));
        }
    }

    /// Updates the watch that an answer is for; `None` for answers that the caller does not get.
    fn record(&mut self, mut reply: WatchResponse) -> Option<Report> {
        if reply.canceled {
            let id = reply.watch_id;
            self.watches.remove(&id)?;
            if !reply.created {
                // etcd keeps a compacted watch on its stream, which then gets no more progress.
                self.send_end(id);
            }
            return Some(Report::Answer(reply));
        }
        let header = reply.header.unwrap_or_default();
        let revision = header.revision;
        if let Some(watch) = self.watches.get_mut(&reply.watch_id) {
            if watch.seen.is_other_cluster(&header) {
                return self.end_as_restored(reply.watch_id, header);
            }
            if reply.created && watch.seen.is_missing_from(&header) {
                watch.doubts += 1;
                self.doubts.push((reply.watch_id, watch.seen));
            }
            watch.seen.advance(&header);
            if !watch.is_confirmed && is_progress_notify(&reply) {
                return None;
            }
            if reply.fragment {
                watch.fragments.append(&mut reply.events);
                return None;
            }
            if !watch.fragments.is_empty() {
                let last =
                    std::mem::replace(&mut reply.events, std::mem::take(&mut watch.fragments));
                reply.events.extend(last);
            }
            watch.advance(&reply, revision);
        } else if reply.watch_id >= 0 {
            return None;
        } else {
            self.unanswered_requests = self.unanswered_requests.saturating_sub(1);
            self.watches.values_mut().for_each(|watch| watch.record_progress(&header));
            self.apply_progress();
            if self.stream.as_mut().is_some_and(|(_, progress)| !progress.answered()) {
                return None;
            }
        }
        namespace::strip_events(&self.client.namespace, &mut reply.events);
        Some(if reply.created { Report::Created(reply) } else { Report::Answer(reply) })
    }

    /// Whether the last progress of the whole stream was that of this watch, too.
    pub(crate) fn has_progress(&self, id: i64) -> bool {
        self.watches.get(&id).is_some_and(|watch| watch.has_progress)
    }
}

/// Opens a stream whose first requests are these.
async fn open(
    client: Client,
    first: Vec<WatchRequest>,
    pause: Duration,
    was_new_token_refused: bool,
) -> Result<(Replies, Progress), Error> {
    tokio::time::sleep(pause).await;
    // As in etcd's client: servers check the token only when a stream begins.
    client.log_in_now().await?;
    if was_new_token_refused {
        tokio::time::sleep(TOKEN_SPREAD).await;
    }
    let (client, first) = (&client, &first);
    let send = |attempt: Attempt| async move {
        Ok((
            client.open_streams(&attempt, WATCH, first).await?,
            Progress::new(attempt.connection, client),
        ))
    };
    client.attempt(Retry::Watch, None, send).await
}

fn ended() -> Error {
    Error::ConnectionLost("watch stream ended".into())
}

/// A stream that ends is a broken one.
fn receive(reply: Result<Option<WatchResponse>, Failure>) -> Result<Option<WatchResponse>, Error> {
    reply?.map(Some).ok_or_else(ended)
}

/// Ends when there is nothing to watch.
impl Stream for Watcher {
    type Item = Result<WatchResponse, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let has_answers = self.reports.iter().any(|report| matches!(report, Report::Answer(_)));
        if self.watches.is_empty() && !has_answers && self.unread.is_empty() {
            return Poll::Ready(None);
        }
        self.get_mut().poll_answer(context).map(Some)
    }
}

impl Watch {
    fn new(request: WatchCreateRequest, seen: Seen) -> Self {
        Watch {
            next_revision: request.start_revision,
            request,
            seen,
            doubts: 0,
            progress: 0,
            is_confirmed: false,
            has_old_token: false,
            confirmed_at: 0,
            older_answers: 0,
            has_progress: false,
            fragments: Vec::new(),
        }
    }

    fn advance(&mut self, reply: &WatchResponse, revision: i64) {
        if reply.created {
            (self.is_confirmed, self.confirmed_at) = (true, revision);
        }
        let last = reply.events.last().map(|last| last.kv.as_ref().map_or(0, |kv| kv.mod_revision));
        self.next_revision = match last {
            // May be below the revision of the creation, which etcd's servers read after the watch has begun.
            Some(last) => last + 1,
            None if reply.created && (self.next_revision > 0 || revision == 0) => {
                self.next_revision
            }
            None => self.next_revision.max(revision + 1),
        };
    }

    /// Handles progress of the whole stream.
    fn record_progress(&mut self, header: &ResponseHeader) {
        let is_older = self.older_answers > 0 && header.revision <= self.confirmed_at;
        self.has_progress = self.is_confirmed && !is_older;
        if self.has_progress {
            self.progress = header.revision;
            self.seen.advance(header);
        }
        self.older_answers =
            if self.has_progress { 0 } else { self.older_answers.saturating_sub(1) };
    }
}

fn wrap(request: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(request) }
}

/// Whether an answer is a progress notification.
pub fn is_progress_notify(reply: &WatchResponse) -> bool {
    let is_other =
        !reply.events.is_empty() || reply.canceled || reply.created || reply.compact_revision != 0;
    !is_other && reply.header.is_some_and(|header| header.revision != 0)
}

/// Why a watch was canceled; `None` for all other answers.
pub fn cancellation(reply: &WatchResponse) -> Option<Error> {
    if !reply.canceled {
        return None;
    }
    let reason = &reply.cancel_reason;
    let known = RpcError::from_message(reason).map(Error::Rpc);
    Some(if reply.compact_revision != 0 {
        Error::Rpc(RpcError::Compacted)
    } else if reason.is_empty() {
        // Servers before 3.4 gave no reason, and had only this one.
        Error::Rpc(RpcError::FutureRev)
    } else if reply.created {
        known.unwrap_or_else(|| Error::WatchRefused(reason.clone()))
    } else {
        known.unwrap_or_else(|| {
            Error::Rpc(RpcError::other(Code::FailedPrecondition, reason.clone()))
        })
    })
}
