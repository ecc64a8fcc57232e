//! Renewals of leases: those of all clients share a few streams to the cluster.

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

/// Requests of one client that wait for their answers. Further ones are read later, so this many leases are renewed in
/// one round trip to the leader. They take a few megabytes.
const WAITING_MAX: usize = 8192;
/// How often a renewal is sent whose stream to the cluster breaks off.
const ATTEMPTS_MAX: usize = 3;
const REPEAT_PAUSE: Duration = Duration::from_millis(100);
/// A stream answers in order, so one client's expired lease holds up the others until it is revoked. After this time a renewal is also
/// sent on a stream of its own. The first answer counts, so a cluster that is further away only gets it twice.
const STALL: Duration = Duration::from_millis(500);
/// The pause after a lost leader, before the proxy watches for the next loss.
const LOST_PAUSE: Duration = Duration::from_millis(100);

/// The keep-alive stream of a client.
pub(super) struct KeepAlive {
    client: Client,
    requests: Requests,
    is_half_closed: bool,
    /// In the order of the requests, and so of the answers.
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

    /// Takes the answers that are there.
    fn answer(&mut self, context: &mut Context<'_>) -> Result<BytesMut, RpcError> {
        let mut output = BytesMut::new();
        while let Some(next) = self.waiting.front_mut()
            && let Poll::Ready(answer) = next.as_mut().poll(context)
        {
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
            tokio::time::sleep_until(sent_at + STALL).await;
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
        tokio::time::sleep(REPEAT_PAUSE).await;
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
    is_asking: AtomicBool,
    /// Counts lost leaders.
    losses: Arc<watch::Sender<u64>>,
}

impl LeaderNotice {
    pub(super) fn new(client: Client, runtime: Handle) -> Self {
        let losses = Arc::new(watch::Sender::new(0));
        LeaderNotice { client, runtime, is_asking: AtomicBool::new(false), losses }
    }

    /// Waits until the leader is lost.
    fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        if !self.is_asking.swap(true, Ordering::Relaxed) {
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
