//! Clients that watch keys, and record every response.
//!
//! They use the gRPC stream and not the watcher of the client library, which would hide errors of the server.

use std::sync::Arc;
use std::time::Duration;

use retcd_api::etcdserverpb::watch_client::WatchClient;
use retcd_api::etcdserverpb::watch_request::RequestUnion;
use retcd_api::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use super::clients::KEYS;
use super::{Shared, ballast};
use retcd_checkers::{Event, Filter, Reply, Session, Timeline, Trace};

/// The time limit for opening a stream, including the server's first response.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before the next stream is opened.
const PAUSE: Duration = Duration::from_millis(50);
/// The time between two requests for progress.
const PROGRESS_PERIOD: Duration = Duration::from_millis(100);
/// The number of responses after which a watcher that changes members opens its next stream.
const REPLIES_PER_MEMBER: usize = 100;
/// At the end, a stream without responses for this time is closed: its member may have been removed.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// When watchers stop.
#[derive(Debug, Clone)]
pub(super) enum Goal {
    /// Not before the goal changes.
    None,
    /// When they have received all events of this timeline that match their watch.
    Reach(Arc<Timeline>),
}

/// Watches until the goal is reached. The number of a watcher decides what it watches, whether it requests previous
/// values, and whether it changes members without a failure.
pub(super) async fn watch(
    number: usize,
    shared: Arc<Shared>,
    mut goal: watch::Receiver<Goal>,
) -> Trace {
    let filter = match number % 3 {
        0 | 1 => Filter::Prefix("k/".to_owned()),
        _ => Filter::Key(KEYS[0].to_owned()),
    };
    // One watcher in six starts at the current revision, the others at the first one.
    let start = if number % 6 == 5 { 0 } else { 2 };
    let mut watcher = Watcher {
        trace: Trace {
            watcher: number,
            filter,
            wants_previous: number.is_multiple_of(2),
            sessions: vec![],
        },
        next: start,
        changes_members: number % 3 == 1,
    };
    let mut target = number;
    while !watcher.is_done(&goal.borrow()) {
        watcher.session(&shared, target, &mut goal).await;
        target += 1;
        tokio::time::sleep(PAUSE).await;
    }
    watcher.trace
}

struct Watcher {
    trace: Trace,
    /// The revision from which the next stream starts. 0 is the current one.
    next: i64,
    changes_members: bool,
}

impl Watcher {
    fn is_done(&self, goal: &Goal) -> bool {
        match goal {
            Goal::None => false,
            Goal::Reach(timeline) => {
                let mut left = timeline.between(self.next, timeline.last());
                self.next > 0 && !left.any(|event| self.trace.filter.matches(event))
            }
        }
    }

    /// Reads one stream, which starts where the last one ended.
    async fn session(&mut self, shared: &Shared, target: usize, goal: &mut watch::Receiver<Goal>) {
        let channel = shared.targets.pick(target);
        let request = create_request(&self.trace.filter, self.next, self.trace.wants_previous);
        let Ok(Ok((requests, mut replies))) = timeout(OPEN_TIMEOUT, open(channel, request)).await
        else {
            return;
        };
        self.trace.sessions.push(Session { start_revision: self.next, replies: Vec::new() });
        let mut progress = tokio::time::interval(PROGRESS_PERIOD);
        let mut count = 0;
        loop {
            let is_last_phase = matches!(*goal.borrow(), Goal::Reach(_));
            if self.is_done(&goal.borrow()) || self.changes_members && count >= REPLIES_PER_MEMBER {
                return;
            }
            tokio::select! {
                reply = replies.message() => {
                    // The next stream continues from here.
                    let Ok(Some(reply)) = reply else { return };
                    count += 1;
                    self.record(&reply);
                }
                _ = progress.tick(), if shared.load.requests_progress => {
                    // If the queue is full, earlier requests for progress are still in it.
                    let _ = requests.try_send(watch_request(RequestUnion::ProgressRequest(
                        WatchProgressRequest {},
                    )));
                }
                changed = goal.changed(), if !is_last_phase => {
                    // The workload was dropped, and its results with it.
                    if changed.is_err() { return }
                }
                () = tokio::time::sleep(SILENCE_TIMEOUT), if is_last_phase => return,
            }
        }
    }

    fn record(&mut self, reply: &WatchResponse) {
        let Some(session) = self.trace.sessions.last_mut() else { return };
        let reply = Reply::from(reply);
        let next = match &reply {
            Reply::Created { revision } if self.next == 0 => revision + 1,
            Reply::Created { .. } | Reply::Cancelled { .. } | Reply::Compacted { .. } => self.next,
            Reply::Progress { revision } => revision + 1,
            Reply::Events(events) => events.last().map_or(0, |last| last.event.revision) + 1,
        };
        session.replies.push(reply);
        self.next = self.next.max(next);
    }
}

/// Reads the history of a member between two revisions, by a watch.
pub(super) async fn history(
    channel: Channel,
    first: i64,
    last: i64,
    deadline: Duration,
) -> Result<Vec<Event>, String> {
    let mut events: Vec<Event> = Vec::new();
    if last < first {
        return Ok(events);
    }
    let request = create_request(&Filter::Prefix(String::new()), first, false);
    let read = async {
        let (_requests, mut replies) =
            open(channel, request).await.map_err(|status| status.to_string())?;
        while events.last().is_none_or(|event| event.revision < last) {
            let reply = replies.message().await.map_err(|status| status.to_string())?;
            let reply = reply.ok_or("the stream has ended")?;
            if reply.canceled {
                return Err(format!("the watch was cancelled: {:?}", reply.cancel_reason));
            }
            events
                .extend(reply.events.into_iter().map(|event| Event::from(&ballast::short(event))));
        }
        Ok(())
    };
    let Ok(result) = timeout(deadline, read).await else {
        let seen = events.last().map_or(0, |event| event.revision);
        return Err(format!("its history ends at {seen}, not at {last}"));
    };
    result?;
    events.retain(|event| event.revision <= last);
    Ok(events)
}

type Stream = (mpsc::Sender<WatchRequest>, Streaming<WatchResponse>);

async fn open(channel: Channel, request: WatchCreateRequest) -> Result<Stream, tonic::Status> {
    let (requests, receiver) = mpsc::channel(4);
    requests
        .try_send(watch_request(RequestUnion::CreateRequest(request)))
        .expect("an empty queue accepts a request");
    let response = WatchClient::new(channel)
        .max_decoding_message_size(usize::MAX)
        .watch(ReceiverStream::new(receiver))
        .await?;
    Ok((requests, response.into_inner()))
}

fn create_request(filter: &Filter, start_revision: i64, prev_kv: bool) -> WatchCreateRequest {
    let (key, range_end) = match filter {
        Filter::Key(key) => (key.clone().into_bytes(), Vec::new()),
        Filter::Prefix(prefix) => prefix_range(prefix.clone().into_bytes()),
    };
    WatchCreateRequest {
        key: key.into(),
        range_end: range_end.into(),
        start_revision,
        prev_kv,
        progress_notify: true,
        ..Default::default()
    }
}

/// `key` and `range_end` of all keys with a prefix, which must not end with the byte 255.
fn prefix_range(prefix: Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    let mut end = prefix.clone();
    match end.last_mut() {
        Some(last) => *last += 1,
        None => return (vec![0], vec![0]),
    }
    (prefix, end)
}

fn watch_request(request: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(request) }
}

/// The number of events in a response.
pub(super) fn event_count(reply: &Reply) -> usize {
    match reply {
        Reply::Events(events) => events.len(),
        Reply::Created { .. }
        | Reply::Progress { .. }
        | Reply::Compacted { .. }
        | Reply::Cancelled { .. } => 0,
    }
}
