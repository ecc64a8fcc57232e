//! [`LeaseKeeper`]: a client that renews many leases on one stream, as etcd's Go client does.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use retcd_api::etcdserverpb::lease_client::LeaseClient;
use retcd_api::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// Grants that are under way at a time.
const GRANTS_MAX: usize = 500;

/// Renews each of its leases three times per TTL, without waiting for responses. Ends when it is dropped.
#[derive(Debug)]
pub struct LeaseKeeper {
    client: LeaseClient<Channel>,
    token: Option<String>,
    ttl_secs: u32,
    state: Arc<Mutex<State>>,
    _tasks: JoinSet<()>,
}

#[derive(Debug, Default)]
struct State {
    granted: Vec<i64>,
    /// The renewals without a response, and when they were sent.
    sent: VecDeque<(i64, Instant)>,
    latencies: Vec<Duration>,
    error: Option<Status>,
}

/// What a [`LeaseKeeper`] has achieved.
#[derive(Debug)]
pub struct KeptLeases {
    pub granted: usize,
    pub alive: usize,
    /// Of the renewals, ascending. One without a response counts with its age.
    pub latencies: Vec<Duration>,
    /// What has ended the stream, such as a response out of order.
    pub error: Option<Status>,
}

impl LeaseKeeper {
    /// Opens the stream. `token` is that of a user, if authentication is on.
    pub fn start(channel: Channel, ttl_secs: u32, token: Option<String>) -> Self {
        let (client, state) = (LeaseClient::new(channel), Arc::<Mutex<State>>::default());
        let (sender, receiver) = mpsc::unbounded_channel();
        let requests = request(UnboundedReceiverStream::new(receiver), token.as_deref());
        let mut tasks = JoinSet::new();
        let shared = state.clone();
        tasks.spawn(async move {
            let mut interval = tokio::time::interval(Duration::from_secs(ttl_secs.into()) / 3);
            loop {
                interval.tick().await;
                let State { granted, sent, .. } = &mut *shared.lock();
                for &id in &*granted {
                    sent.push_back((id, Instant::now()));
                    // The receiving task notes the end of the stream.
                    let _ = sender.send(LeaseKeepAliveRequest { id });
                }
            }
        });
        let (mut stream_client, shared) = (client.clone(), state.clone());
        tasks.spawn(async move {
            let receive = async {
                let mut responses = stream_client.lease_keep_alive(requests).await?.into_inner();
                while let Some(response) = responses.message().await? {
                    let mut state = shared.lock();
                    let next = state.sent.pop_front().filter(|(id, _)| *id == response.id);
                    let (_, sent) =
                        next.ok_or_else(|| Status::internal("a response out of order"))?;
                    state.latencies.push(sent.elapsed());
                }
                Err::<(), _>(Status::internal("the stream has ended"))
            };
            let error = receive.await.err();
            shared.lock().error = error;
        });
        LeaseKeeper { client, token, ttl_secs, state, _tasks: tasks }
    }

    /// Grants leases with these ids. Each is renewed from then on.
    pub async fn grant(&self, ids: Range<i64>) {
        let mut grants = JoinSet::new();
        for id in ids {
            if grants.len() == GRANTS_MAX {
                grants.join_next().await.expect("grants run").expect("a lease is granted");
            }
            let (mut client, state) = (self.client.clone(), self.state.clone());
            let grant = LeaseGrantRequest { id, ttl: self.ttl_secs.into() };
            let grant = request(grant, self.token.as_deref());
            grants.spawn(async move {
                client.lease_grant(grant).await.expect("a lease is granted");
                state.lock().granted.push(id);
            });
        }
        grants.join_all().await;
    }

    /// Asks the cluster which of the leases exist.
    pub async fn report(&self) -> KeptLeases {
        let list = request(LeaseLeasesRequest {}, self.token.as_deref());
        let listed = self.client.clone().lease_leases(list).await.expect("leases are listed");
        let listed: BTreeSet<i64> = listed.into_inner().leases.iter().map(|it| it.id).collect();
        let state = self.state.lock();
        let mut latencies = state.latencies.clone();
        latencies.extend(state.sent.iter().map(|(_, sent)| sent.elapsed()));
        latencies.sort_unstable();
        KeptLeases {
            granted: state.granted.len(),
            alive: state.granted.iter().filter(|id| listed.contains(id)).count(),
            latencies,
            error: state.error.clone(),
        }
    }
}

fn request<T>(message: T, token: Option<&str>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
    }
    request
}
