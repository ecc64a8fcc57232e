//! Lease keep-alive: the renewals of all clients are multiplexed over a few upstream streams.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use retcd_client::{Client, Error};
use retcd_http_server::grpc::{MessageStream, push_message};
use retcd_ports::calls::Requests;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use super::errors;

/// The most renewals in flight per client stream, and so per round trip to the leader. At this limit, which takes a few
/// megabytes, the proxy stops reading requests.
const WAITING_MAX: usize = 8192;
/// The most attempts per renewal if the upstream stream breaks.
const ATTEMPTS_MAX: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A stream answers in order, so one client's expired lease holds up the others until it is revoked. After this time a renewal is also
/// sent on a dedicated stream. The first answer wins, so with a distant cluster the only cost is a duplicate request.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
/// The pause after a lost leader, before the proxy watches for the next loss.
const LOST_PAUSE: Duration = Duration::from_millis(100);

/// The keep-alive stream of a client.
pub(super) struct KeepAlive {
    client: Client,
    requests: Requests,
    is_half_closed: bool,
    /// In-flight renewals, in request order. They are answered in the same order.
    waiting: VecDeque<Renewal>,
    /// Ends the stream, if the client needs a leader.
    leader_lost: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

type Renewal = Pin<Box<dyn Future<Output = Result<LeaseKeepAliveResponse, Error>> + Send>>;

impl KeepAlive {
    pub(super) fn open(client: Client, leader: Option<&LeaderNotice>, requests: Requests) -> Self {
        let leader_lost = leader.map(|leader| Box::pin(leader.lost()) as _);
        KeepAlive { client, requests, is_half_closed: false, waiting: VecDeque::new(), leader_lost }
    }

    fn read_requests(&mut self, context: &mut Context<'_>) -> Result<(), RpcError> {
        while !self.is_half_closed && self.waiting.len() < WAITING_MAX {
            match self.requests.poll_next(context) {
                Poll::Pending => break,
                Poll::Ready(None) => self.is_half_closed = true,
                Poll::Ready(Some(message)) => {
                    let request = LeaseKeepAliveRequest::decode(message?);
                    let request = request.map_err(|error| RpcError::malformed(&error))?;
                    self.waiting.push_back(Box::pin(renew(self.client.clone(), request.id)));
                }
            }
        }
        Ok(())
    }

    /// Encodes the answers that are ready, up to the first pending renewal.
    fn answer(&mut self, context: &mut Context<'_>) -> Result<BytesMut, RpcError> {
        let mut output = BytesMut::new();
        while let Some(next) = self.waiting.front_mut()
            && let Poll::Ready(answer) = next.as_mut().poll(context)
        {
            if answer.is_err() && !output.is_empty() {
                // The earlier answers go first: a client attributes the error to the next lease.
                *next = Box::pin(std::future::ready(answer));
                break;
            }
            push_message(&mut output, &answer.map_err(errors::rpc)?);
            self.waiting.pop_front();
        }
        Ok(output)
    }
}

/// Sends the renewal at once, and again if its stream breaks off or stalls.
fn renew(
    client: Client,
    id: i64,
) -> impl Future<Output = Result<LeaseKeepAliveResponse, Error>> + Send {
    let (sent, sent_at) = (client.lease_renew(id), Instant::now());
    async move {
        let alone = async {
            tokio::time::sleep_until(sent_at + HEDGE_DELAY).await;
            Box::pin(client.lease_renew_alone(id)).await
        };
        tokio::select! {
            biased;
            answer = on_shared_stream(&client, id, sent) => answer,
            Ok(answer) = alone => Ok(answer),
        }
    }
}

async fn on_shared_stream(
    client: &Client,
    id: i64,
    first: impl Future<Output = Result<LeaseKeepAliveResponse, Error>>,
) -> Result<LeaseKeepAliveResponse, Error> {
    let mut answer = first.await;
    for _ in 1..ATTEMPTS_MAX {
        if !matches!(answer, Err(Error::ConnectionLost(_))) {
            break;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        answer = client.lease_renew(id).await;
    }
    answer
}

impl MessageStream for KeepAlive {
    fn poll_messages(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        if let Some(lost) = &mut self.leader_lost
            && lost.as_mut().poll(context).is_ready()
        {
            return Poll::Ready(Some(Err(RpcError::NoLeader)));
        }
        let output = self.read_requests(context).and_then(|()| self.answer(context));
        match output {
            Err(error) => Poll::Ready(Some(Err(error))),
            Ok(output) if !output.is_empty() => Poll::Ready(Some(Ok(output.freeze()))),
            Ok(_) if self.is_half_closed && self.waiting.is_empty() => Poll::Ready(None),
            Ok(_) => Poll::Pending,
        }
    }
}

/// Notifies streams when the cluster loses its leader. Monitoring begins with the first such stream.
pub(super) struct LeaderNotice {
    client: Client,
    runtime: Handle,
    is_started: AtomicBool,
    /// Counts lost leaders.
    losses: Arc<watch::Sender<u64>>,
}

impl LeaderNotice {
    pub(super) fn new(client: Client, runtime: Handle) -> Self {
        let losses = Arc::new(watch::Sender::new(0));
        LeaderNotice { client, runtime, is_started: AtomicBool::new(false), losses }
    }

    /// Waits until the leader is lost.
    fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        if !self.is_started.swap(true, Ordering::Relaxed) {
            let (client, losses) = (self.client.clone(), self.losses.clone());
            self.runtime.spawn(async move {
                loop {
                    client.leader_lost().await;
                    losses.send_modify(|count| *count += 1);
                    tokio::time::sleep(LOST_PAUSE).await;
                }
            });
        }
        let mut losses = self.losses.subscribe();
        async move {
            // Fails only at the end of the process.
            let _ = losses.changed().await;
        }
    }
}
