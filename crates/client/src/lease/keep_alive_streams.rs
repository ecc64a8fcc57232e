//! Keep-alive streams that all leases of a client share.
//!
//! Servers answer the requests of a stream one after the other. So there are a few streams: each lease always uses the
//! same one, and a renewal waits for few others. A stream is opened by its first request and closes when nobody uses it.
//!
//! When a response is late, the waiting renewals are repeated on a new stream to another member.
//! The first stream that responds is kept and the others are closed. So a response always belongs
//! to a request that was sent after the renewal began.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use retcd_api::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::stream_queues::{Renewal, STREAMS};
use crate::attempts::{Attempt, Retry};
use crate::connection::responses::Responses;
use crate::error::Failure;
use crate::identity::is_about_token;
use crate::locking::lock;
use crate::{Client, Error, RpcError};

/// A stream without requests closes after this time.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The interval at which late renewals are repeated. The first request stays open, so a distant
/// cluster only gets duplicates.
const REPEAT_AFTER: Duration = Duration::from_millis(400);
/// Renewals fail when no member has responded for this long.
const STALLED_MAX: Duration = Duration::from_secs(5);

impl Client {
    /// Renews a lease over a stream that all leases of this client share, and returns the answer as it is: the time to
    /// live of a lease that does not exist is 0.
    ///
    /// The request is sent at once, not when the answer is awaited.
    ///
    /// # Errors
    /// The stream broke off, which says nothing about the lease.
    pub fn lease_renew(
        &self,
        id: i64,
    ) -> impl Future<Output = Result<LeaseKeepAliveResponse, Error>> + Send + Unpin + use<> {
        self.begin_renewal(id)
    }

    /// As [`Self::lease_renew`], on a stream of its own. A server answers the requests of a stream in order, and answers for
    /// an expired lease only once it is revoked; this renewal does not wait behind such a lease.
    ///
    /// # Errors
    /// As [`Self::lease_renew`].
    #[doc(hidden)]
    pub async fn lease_renew_alone(&self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        Ok(open(self.clone(), None, vec![LeaseKeepAliveRequest { id }]).await?.first)
    }

    /// As [`Self::lease_renew`], with a type that has a name.
    pub(crate) fn begin_renewal(&self, id: i64) -> Renewing {
        let (answer, answered) = oneshot::channel();
        let streams = &self.renewals;
        let streams =
            if self.needs_leader { &streams.with_leader } else { &streams.without_leader };
        let stream = &streams[usize::from(id.to_le_bytes()[0]) % STREAMS];
        let mut stream = lock(stream);
        let unsent = match &*stream {
            Some(requests) => requests.send(Renewal { id, answer }).err().map(|unsent| unsent.0),
            None => Some(Renewal { id, answer }),
        };
        if let Some(renewal) = unsent {
            let (requests, receiver) = mpsc::unbounded_channel();
            // Cannot fail: the receiver is right here.
            let _ = requests.send(renewal);
            // Without the streams, which would otherwise keep themselves open.
            let client = Client { renewals: Arc::default(), ..self.without_timeout() };
            tokio::spawn(Lane::new(client, self.renewals.breaks.clone()).run(receiver));
            *stream = Some(requests);
        }
        Renewing(answered)
    }
}

/// A renewal that is under way.
#[derive(Debug)]
pub(crate) struct Renewing(oneshot::Receiver<Result<LeaseKeepAliveResponse, Error>>);

impl Future for Renewing {
    type Output = Result<LeaseKeepAliveResponse, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = ready!(Pin::new(&mut self.0).poll(context));
        Poll::Ready(answer.unwrap_or_else(|_| Err(ended())))
    }
}

/// The task behind one shared stream.
struct Lane {
    client: Client,
    breaks: watch::Sender<()>,
    /// The unanswered renewals, oldest first. `stream` has got them all.
    waiting: VecDeque<Renewal>,
    stream: Option<Responses<LeaseKeepAliveResponse>>,
    /// New streams that race with `stream`. Each has got a prefix of `waiting`.
    racing: JoinSet<Result<Opened, Error>>,
    /// The endpoint of the newest stream.
    position: usize,
    /// The time of the last response, or of the first request after it.
    since: Instant,
    next_repeat: Instant,
}

/// A stream that has responded.
struct Opened {
    stream: Responses<LeaseKeepAliveResponse>,
    position: usize,
    /// The number of requests that it has got.
    sent: usize,
    first: LeaseKeepAliveResponse,
}

impl Lane {
    fn new(client: Client, breaks: watch::Sender<()>) -> Self {
        let (waiting, stream, racing) = Default::default();
        let (position, now) = (client.balancer.next_position(), Instant::now());
        Lane { client, breaks, waiting, stream, racing, position, since: now, next_repeat: now }
    }

    /// Runs until the lane is idle, or the client is dropped and all renewals are answered.
    async fn run(mut self, mut renewals: mpsc::UnboundedReceiver<Renewal>) {
        let mut is_open = true;
        while is_open || !self.waiting.is_empty() {
            let is_idle = self.waiting.is_empty();
            let wake_up = if is_idle { self.since + IDLE_MAX } else { self.next_repeat };
            let response = async { Some(self.stream.as_mut()?.message().await) };
            tokio::select! {
                biased;
                Some(response) = response => match response {
                    Ok(Some(response)) => self.respond(response),
                    Ok(None) => self.broken(&ended()),
                    Err(failure) => self.broken(&failure.into()),
                },
                Some(Ok(opened)) = self.racing.join_next() => match opened {
                    Ok(opened) => self.adopt(opened),
                    Err(error) if self.client.reopens_after(&error) && self.is_pending() => {}
                    Err(error) => self.fail(&error),
                },
                () = sleep_until(wake_up), if !is_idle => self.repeat(),
                renewal = renewals.recv(), if is_open => match renewal {
                    Some(renewal) => self.send(renewal),
                    None => is_open = false,
                },
                // A later renewal starts another lane.
                () = sleep_until(wake_up), if is_idle => renewals.close(),
            }
        }
    }

    fn is_pending(&self) -> bool {
        self.stream.is_some() || !self.racing.is_empty()
    }

    fn send(&mut self, renewal: Renewal) {
        if self.waiting.is_empty() {
            self.restart_timers();
        }
        if let Some(stream) = &self.stream {
            stream.send(&LeaseKeepAliveRequest { id: renewal.id });
        }
        self.waiting.push_back(renewal);
        if !self.is_pending() {
            self.race();
        }
    }

    fn respond(&mut self, response: LeaseKeepAliveResponse) {
        let answered = self.waiting.iter().position(|renewal| renewal.id == response.id);
        if let Some(Renewal { answer, .. }) = answered.and_then(|at| self.waiting.remove(at)) {
            // The caller may have stopped waiting.
            let _ = answer.send(Ok(response));
        }
        if !self.racing.is_empty() {
            self.racing = JoinSet::new();
        }
        self.restart_timers();
    }

    fn adopt(&mut self, opened: Opened) {
        assert!(opened.sent <= self.waiting.len(), "a new stream has a prefix of the renewals");
        for renewal in self.waiting.iter().skip(opened.sent) {
            opened.stream.send(&LeaseKeepAliveRequest { id: renewal.id });
        }
        (self.stream, self.position) = (Some(opened.stream), opened.position);
        self.respond(opened.first);
    }

    /// Opens a new stream, which also shows whether the error persists, and for which lease.
    fn broken(&mut self, error: &Error) {
        tracing::debug!(%error, "keep-alive stream ended");
        self.stream = None;
        if !is_about_token(error) {
            self.position += 1;
            self.breaks.send_replace(());
        }
        self.race();
    }

    fn repeat(&mut self) {
        if self.since.elapsed() >= STALLED_MAX {
            return self.fail(&stalled());
        }
        // Every member has the renewals, and none is healthy. More would only add to the backlog.
        let balancer = &self.client.balancer;
        if self.racing.len() >= balancer.len() && !balancer.slots.has_healthy() {
            self.next_repeat = Instant::now() + REPEAT_AFTER;
            return;
        }
        tracing::debug!(leases = self.waiting.len(), "repeating late lease renewals");
        self.position += 1;
        self.race();
    }

    /// Fails the waiting renewals. A denied permission concerns only the oldest one.
    fn fail(&mut self, error: &Error) {
        (self.stream, self.racing) = (None, JoinSet::new());
        let is_denied = *error == Error::Rpc(RpcError::PermissionDenied);
        let count = self.waiting.len().min(if is_denied { 1 } else { usize::MAX });
        for Renewal { answer, .. } in self.waiting.drain(..count) {
            let _ = answer.send(Err(error.clone()));
        }
        self.restart_timers();
        self.race();
    }

    fn race(&mut self) {
        if !self.waiting.is_empty() {
            let requests = self.waiting.iter().map(|it| LeaseKeepAliveRequest { id: it.id });
            self.racing.spawn(open(self.client.clone(), Some(self.position), requests.collect()));
            self.next_repeat = Instant::now() + REPEAT_AFTER;
        }
    }

    fn restart_timers(&mut self) {
        self.since = Instant::now();
        self.next_repeat = self.since + REPEAT_AFTER;
    }
}

/// Opens a stream with these requests, and waits for the first response.
async fn open(
    client: Client,
    position: Option<usize>,
    requests: Vec<LeaseKeepAliveRequest>,
) -> Result<Opened, Error> {
    let (client, requests) = (&client, &requests);
    let send = |attempt: Attempt| async move {
        let path = "/etcdserverpb.Lease/LeaseKeepAlive";
        let mut stream = client.open_streams(&attempt, path, requests).await?;
        let first = stream.message().await?.ok_or_else(|| Failure::Lost("EOF".to_owned()))?;
        Ok(Opened { stream, position: attempt.position, sent: requests.len(), first })
    };
    client.attempt(Retry::Repeatable, position, send).await
}

fn ended() -> Error {
    Error::ConnectionLost("lease keep-alive stream ended".into())
}

fn stalled() -> Error {
    Error::ConnectionLost("lease keep-alive stream gives no answers".into())
}
