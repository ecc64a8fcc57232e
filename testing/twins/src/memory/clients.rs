//! The clients of a round. They repeat no call, so every refusal is counted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::etcdserverpb::lease_client::LeaseClient;
use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::request_op::Request;
use retcd_api::etcdserverpb::watch_client::WatchClient;
use retcd_api::etcdserverpb::watch_request::RequestUnion;
use retcd_api::etcdserverpb::{self as pb, WatchResponse};
use retcd_checkers::Rng;
use retcd_testkit::Cluster;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};

use super::Outcome;
use super::round::{Event, Load, Round};

/// No request of a load begins after this time.
const LOAD_TIME: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after an error.
const PAUSE: Duration = Duration::from_millis(200);
const LEASE_TTL_SECS: i64 = 20;
const PAGE_KEYS: i64 = 500;
/// The small keys are written in this many parts, one per round.
const SMALL_PARTS: u64 = 5;
const PUTS_PER_TXN: u64 = 100;

/// Keys under one prefix, with values of one size.
#[derive(Clone, Copy)]
struct Keys {
    prefix: &'static str,
    count: u64,
    value_bytes: usize,
}

const LARGE: Keys = Keys { prefix: "large", count: 50, value_bytes: 1_000_000 };
const OBJECTS: Keys = Keys { prefix: "objects", count: 8_000, value_bytes: 4_000 };

pub(super) struct Clients {
    endpoints: Vec<Endpoint>,
    small: Keys,
    /// The source of values. Half of its bits are random, so that it compresses as objects do.
    filler: Vec<u8>,
    outcome: Mutex<Outcome>,
    /// The revision at the start of the last round, where the next one compacts.
    revision: AtomicI64,
}

impl Clients {
    pub(super) fn new(cluster: &Cluster, small_keys: u64) -> Self {
        // With large windows, a client that reads nothing would still take much of the output.
        let endpoint = |slot| {
            let endpoint = cluster.grpc_endpoint(slot).initial_stream_window_size(256 << 10);
            endpoint.initial_connection_window_size(1 << 30)
        };
        let endpoints = cluster.slots().into_iter().map(endpoint).collect();
        let mut rng = Rng::from_seed(0);
        let filler = (0..4 * LARGE.value_bytes).map(|_| rng.below(16).to_le_bytes()[0]).collect();
        let small = Keys { prefix: "small", count: small_keys, value_bytes: 100 };
        Clients { endpoints, small, filler, outcome: Mutex::default(), revision: AtomicI64::new(1) }
    }

    pub(super) fn take_outcome(&self) -> Outcome {
        std::mem::take(&mut self.outcome.lock())
    }

    pub(super) async fn run(self: Arc<Self>, round: Round) {
        let (channel, scale) = (self.connect(round.member), round.intensity);
        let oldest = timeout(CALL_TIMEOUT, self.compact(&channel)).await.ok().flatten();
        if round.event == Event::Leadership {
            let _ = timeout(CALL_TIMEOUT, self.move_leader(round.target)).await;
        }
        let mut tasks = JoinSet::new();
        tasks.spawn(self.clone().maintain(round));
        let mut stalled = Vec::new();
        let mut writes = |keys, clients, total| {
            let puts = move |this: Arc<Self>, channel, number| async move {
                this.put(channel, keys, round.number * total + number).await
            };
            tasks.spawn(self.clone().repeat(channel.clone(), clients, total, puts));
        };
        match round.load {
            Load::LargeValues => writes(LARGE, 4 * scale, 150),
            Load::Objects => writes(OBJECTS, 32 * scale, OBJECTS.count),
            Load::SmallValues => writes(self.small, 64 * scale, self.small.count / SMALL_PARTS),
            Load::StalledWatchers => {
                // Each stream stalls at another event, so that they cannot share their output.
                for number in 0..16 * scale {
                    let watch = timeout(PAUSE, watch(channel.clone(), 0, number % 2 == 0)).await;
                    let Ok(Ok(stream)) = watch else { break };
                    stalled.push(stream);
                    if number % scale == 0 {
                        self.count(self.put(channel.clone(), LARGE, number)).await;
                    }
                }
                writes(LARGE, 2, 60);
            }
            Load::LargeGets | Load::PagedLists | Load::WholeLists | Load::LaggingWatchers => {
                writes(OBJECTS, 4, 1500);
                let (clients, total) = match round.load {
                    Load::LargeGets => (16 * scale, 300),
                    Load::LaggingWatchers => (2 * scale, 2 * scale),
                    _ => (scale, scale.max(4)),
                };
                let read = move |_, channel, number| async move {
                    match round.load {
                        Load::LargeGets => get(channel, LARGE.key(number)).await.map(drop),
                        Load::PagedLists => list(channel, PAGE_KEYS).await,
                        Load::WholeLists => list(channel, 0).await,
                        _ => follow(channel, oldest.unwrap_or(0)).await,
                    }
                };
                tasks.spawn(self.clone().repeat(channel, clients, total, read));
            }
        }
        tasks.join_all().await;
    }

    /// Writes each key of these rounds once, with few clients. The objects come last, so that no
    /// large entry stays in the log.
    pub(super) async fn refill(self: Arc<Self>, rounds: Vec<Round>) {
        let channel = self.connect(2);
        let large =
            |this: Arc<Self>, channel, key| async move { this.put(channel, LARGE, key).await };
        self.clone().repeat(channel.clone(), 1, LARGE.count, large).await;
        let small_rounds = rounds.iter().filter(|round| round.load == Load::SmallValues);
        let part_keys = self.small.count / SMALL_PARTS;
        let starts: BTreeSet<u64> =
            small_rounds.map(|round| round.number % SMALL_PARTS * part_keys).collect();
        for start in starts {
            let small = move |this: Arc<Self>, channel, number| async move {
                let keys = (0..PUTS_PER_TXN).map(|key| start + number * PUTS_PER_TXN + key);
                let puts = keys.map(|key| Request::RequestPut(this.put_request(this.small, key)));
                let success = puts.map(|put| pb::RequestOp { request: Some(put) }).collect();
                let txn = pb::TxnRequest { success, ..Default::default() };
                KvClient::new(channel).txn(txn).await.map(drop)
            };
            self.clone().repeat(channel.clone(), 4, part_keys / PUTS_PER_TXN, small).await;
        }
        let object =
            |this: Arc<Self>, channel, key| async move { this.put(channel, OBJECTS, key).await };
        self.clone().repeat(channel.clone(), 32, OBJECTS.count, object).await;
        let _ = timeout(CALL_TIMEOUT, self.compact(&channel)).await;
    }

    /// Renews a lease at one member until that fails, and then at the next. Never returns.
    pub(super) async fn keep_lease(self: Arc<Self>, first: usize) {
        let mut lease = None;
        for slot in (0..3).cycle().skip(first) {
            let mut client = LeaseClient::new(self.connect(slot));
            while let Ok(Ok(next)) =
                timeout(Duration::from_secs(3), renew(&mut client, lease)).await
            {
                self.outcome.lock().expired_leases += u64::from(next.is_none());
                lease = next;
                sleep(Duration::from_secs(2)).await;
            }
            sleep(PAUSE).await;
        }
    }

    pub(super) async fn read_at_all_members(self: Arc<Self>) {
        for slot in 0..3 {
            let read = || timeout(Duration::from_secs(3), get(self.connect(slot), "none".into()));
            while !matches!(read().await, Ok(Ok(_))) {
                sleep(PAUSE).await;
            }
        }
    }

    fn connect(&self, slot: usize) -> Channel {
        self.endpoints[slot].connect_lazy()
    }

    /// Makes `total` calls, `clients` at a time.
    async fn repeat<F: Future<Output = Result<(), Status>> + Send>(
        self: Arc<Self>,
        channel: Channel,
        clients: u64,
        total: u64,
        call: impl Fn(Arc<Self>, Channel, u64) -> F + Copy + Send + 'static,
    ) {
        let (next, end) = (Arc::new(AtomicU64::new(0)), Instant::now() + LOAD_TIME);
        let mut tasks = JoinSet::new();
        for _ in 0..clients {
            let (this, channel, next) = (self.clone(), channel.clone(), next.clone());
            tasks.spawn(async move {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= total || Instant::now() >= end {
                        return;
                    }
                    this.count(call(this.clone(), channel.clone(), number)).await;
                }
            });
        }
        tasks.join_all().await;
    }

    async fn count(&self, call: impl Future<Output = Result<(), Status>>) {
        let result = timeout(CALL_TIMEOUT, call).await;
        let Err(status) = result.unwrap_or_else(|_| Err(Status::deadline_exceeded("timeout")))
        else {
            self.outcome.lock().served += 1;
            return;
        };
        {
            let mut outcome = self.outcome.lock();
            let is_refusal = status.code() == Code::ResourceExhausted;
            *if is_refusal { &mut outcome.refused } else { &mut outcome.failed } += 1;
            if is_refusal || outcome.error.is_empty() {
                outcome.error = format!("({})", status.message());
            }
        }
        sleep(PAUSE).await;
    }

    async fn put(&self, channel: Channel, keys: Keys, number: u64) -> Result<(), Status> {
        KvClient::new(channel).put(self.put_request(keys, number)).await.map(drop)
    }

    fn put_request(&self, keys: Keys, number: u64) -> pb::PutRequest {
        let start = usize::try_from(number * 7919).unwrap_or(0) % (3 * LARGE.value_bytes);
        let value = self.filler[start..start + keys.value_bytes].to_vec().into();
        pb::PutRequest { key: keys.key(number).into(), value, ..Default::default() }
    }

    /// Keeps the history of the last round. Returns its first revision.
    async fn compact(&self, channel: &Channel) -> Option<i64> {
        let current = get(channel.clone(), "none".into()).await.ok()?;
        let revision = self.revision.swap(current, Ordering::Relaxed);
        let request = pb::CompactionRequest { revision, physical: false };
        // It fails if the last round has written nothing.
        let _ = KvClient::new(channel.clone()).compact(request).await;
        Some(revision + 1)
    }

    /// Only the leader accepts the request, so every member gets it.
    async fn move_leader(&self, target: usize) -> Option<()> {
        let status =
            MaintenanceClient::new(self.connect(target)).status(pb::StatusRequest {}).await;
        let target_id = status.ok()?.into_inner().header?.member_id;
        for slot in 0..3 {
            let mut client = MaintenanceClient::new(self.connect(slot));
            let _ = client.move_leader(pb::MoveLeaderRequest { target_id }).await;
        }
        Some(())
    }

    async fn maintain(self: Arc<Self>, round: Round) {
        let mut client = MaintenanceClient::new(self.connect(round.target));
        if round.event == Event::Defragmentation {
            self.count(async { client.defragment(pb::DefragmentRequest {}).await.map(drop) }).await;
        } else if round.event == Event::Snapshot {
            self.count(async {
                let mut chunks = client.snapshot(pb::SnapshotRequest {}).await?.into_inner();
                while chunks.message().await?.is_some() {}
                Ok(())
            })
            .await;
        }
    }
}

impl Keys {
    fn key(self, number: u64) -> String {
        format!("{}/{:08}", self.prefix, number % self.count)
    }
}

/// Returns the current revision.
async fn get(channel: Channel, key: String) -> Result<i64, Status> {
    let request = pb::RangeRequest { key: key.into(), ..Default::default() };
    let response = KvClient::new(channel).range(request).await?.into_inner();
    Ok(response.header.unwrap_or_default().revision)
}

/// Lists the objects at one revision, in pages of `limit` keys.
async fn list(channel: Channel, limit: i64) -> Result<(), Status> {
    let mut client = KvClient::new(channel).max_decoding_message_size(usize::MAX);
    let (key, range_end) = (OBJECTS.key(0).into(), format!("{}0", OBJECTS.prefix).into());
    let mut request = pb::RangeRequest { key, range_end, limit, ..Default::default() };
    loop {
        let page = client.range(request.clone()).await?.into_inner();
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(()) };
        request.key = [&last.key[..], &[0]].concat().into();
        if request.revision == 0 {
            request.revision = page.header.unwrap_or_default().revision;
        }
    }
}

/// Watches all keys.
async fn watch(
    channel: Channel,
    start_revision: i64,
    prev_kv: bool,
) -> Result<Streaming<WatchResponse>, Status> {
    let (key, range_end) = ("\0".into(), "\0".into());
    let create =
        pb::WatchCreateRequest { key, range_end, start_revision, prev_kv, ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
    Ok(client.watch(requests).await?.into_inner())
}

/// Reads events slowly for a few seconds. Every revision has one.
async fn follow(channel: Channel, mut next: i64) -> Result<(), Status> {
    let mut stream = watch(channel, next, true).await?;
    let read = async {
        while let Some(response) = stream.message().await? {
            if response.canceled {
                return Err(Status::resource_exhausted(response.cancel_reason));
            }
            for revision in
                response.events.iter().filter_map(|it| Some(it.kv.as_ref()?.mod_revision))
            {
                assert!(next == 0 || revision == next, "a watch has {revision} instead of {next}");
                next = revision + 1;
            }
            sleep(Duration::from_millis(50)).await;
        }
        Err(Status::unavailable("the watch has ended"))
    };
    timeout(LOAD_TIME / 2, read).await.unwrap_or(Ok(()))
}

/// Renews the lease, or grants one. Returns `None` if it has expired.
async fn renew(
    client: &mut LeaseClient<Channel>,
    lease: Option<i64>,
) -> Result<Option<i64>, Status> {
    let Some(id) = lease else {
        let grant = pb::LeaseGrantRequest { id: 0, ttl: LEASE_TTL_SECS };
        return Ok(Some(client.lease_grant(grant).await?.into_inner().id));
    };
    let requests = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
    let response = client.lease_keep_alive(requests).await?.into_inner().message().await?;
    let response = response.ok_or_else(|| Status::unavailable("the stream has ended"))?;
    Ok(Some(id).filter(|_| response.ttl > 0))
}
