//! Keep-alive streams that all leases of a client share.
//!
//! Servers answer the requests of a stream one after the other. So there are a few streams: each lease always uses the
//! same one, and a renewal waits for few others. A stream is opened by its first request and closes when nobody uses it.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use retcd_api::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::sync::{mpsc, oneshot};

use crate::responses::Responses;
use crate::{Client, Error};

/// Streams for each kind of client.
const STREAMS: usize = 4;
/// A stream without requests closes after this time.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// A stream that gives no answer for this long is given up, so that the next one goes to another endpoint.
const STALLED_MAX: Duration = Duration::from_secs(5);

/// The streams of a client: some that end when the leader is lost, and some that do not.
#[derive(Debug, Default)]
pub(crate) struct Renewals {
    with_leader: [Mutex<Option<mpsc::UnboundedSender<Renewal>>>; STREAMS],
    without_leader: [Mutex<Option<mpsc::UnboundedSender<Renewal>>>; STREAMS],
}

/// A request, and who waits for its answer.
#[derive(Debug)]
struct Renewal {
    id: i64,
    answer: oneshot::Sender<Result<LeaseKeepAliveResponse, Error>>,
}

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
    pub async fn lease_renew_alone(&self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        open(self, id).await?.message().await?.ok_or_else(ended)
    }

    /// As [`Self::lease_renew`], with a type that has a name.
    pub(crate) fn begin_renewal(&self, id: i64) -> Renewing {
        let (answer, answered) = oneshot::channel();
        let streams = &self.renewals;
        let streams =
            if self.needs_leader { &streams.with_leader } else { &streams.without_leader };
        let stream = &streams[usize::from(id.to_le_bytes()[0]) % STREAMS];
        let mut stream = stream.lock().unwrap_or_else(PoisonError::into_inner);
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
            tokio::spawn(async move { serve(&client, receiver).await });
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

/// Answers renewals over one stream, until that ends or is idle.
async fn serve(client: &Client, mut renewals: mpsc::UnboundedReceiver<Renewal>) {
    let mut waiting = VecDeque::new();
    let error = exchange(client, &mut renewals, &mut waiting).await.err().unwrap_or_else(ended);
    renewals.close();
    while let Ok(renewal) = renewals.try_recv() {
        waiting.push_back(renewal);
    }
    for Renewal { answer, .. } in waiting {
        // A caller that waits no more is no failure.
        let _ = answer.send(Err(error.clone()));
    }
}

async fn exchange(
    client: &Client,
    renewals: &mut mpsc::UnboundedReceiver<Renewal>,
    waiting: &mut VecDeque<Renewal>,
) -> Result<(), Error> {
    let Some(first) = renewals.recv().await else { return Ok(()) };
    let id = first.id;
    waiting.push_back(first);
    let opened = tokio::time::timeout(STALLED_MAX, open(client, id)).await;
    let mut replies = opened.unwrap_or_else(|_| Err(stalled()))?;
    loop {
        let limit = if waiting.is_empty() { IDLE_MAX } else { STALLED_MAX };
        tokio::select! {
            reply = replies.message() => {
                let reply = reply?.ok_or_else(ended)?;
                let answered = waiting.iter().position(|renewal| renewal.id == reply.id);
                if let Some(Renewal { answer, .. }) = answered.and_then(|at| waiting.remove(at)) {
                    let _ = answer.send(Ok(reply));
                }
                if waiting.is_empty() && renewals.is_closed() && renewals.is_empty() {
                    return Ok(());
                }
            }
            renewal = renewals.recv(), if !renewals.is_closed() || !renewals.is_empty() => {
                let Some(renewal) = renewal else {
                    if waiting.is_empty() {
                        return Ok(());
                    }
                    continue;
                };
                replies.send(&LeaseKeepAliveRequest { id: renewal.id });
                waiting.push_back(renewal);
            }
            () = tokio::time::sleep(limit) => {
                if !waiting.is_empty() {
                    return Err(stalled());
                }
                // What comes now opens another stream.
                renewals.close();
                if renewals.is_empty() {
                    return Ok(());
                }
            }
        }
    }
}

/// Opens the stream with a first request, because servers send no headers before their first answer.
async fn open(client: &Client, id: i64) -> Result<Responses<LeaseKeepAliveResponse>, Error> {
    // As in etcd's client: servers check the token only when a stream begins.
    client.log_in_now().await?;
    let path = "/etcdserverpb.Lease/LeaseKeepAlive";
    client.exchange_streams(path, &[LeaseKeepAliveRequest { id }]).await
}

fn ended() -> Error {
    Error::ConnectionLost("lease keep-alive stream ended".to_owned())
}

fn stalled() -> Error {
    Error::ConnectionLost("lease keep-alive stream gives no answers".to_owned())
}
