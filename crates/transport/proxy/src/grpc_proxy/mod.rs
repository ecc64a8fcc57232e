//! `etcd grpc-proxy`: a proxy that gathers the watches, leases and reads of many clients into few streams to the cluster.
//!
//! The proxy is stateless. It serves clients with the same `client_port` as a member, and calls the cluster through the
//! [client library](retcd_client):
//!
//! ```text
//!   clients ──► client_port ──► backend ──┬─► keys ── read_cache ───┐
//!                                         ├─► watch/                ├─► users ──► client library ──► cluster
//!                                         ├─► keep_alive            │
//!                                         └─► streams, and the rest ┘
//! ```
//!
//! Connections are served by threads of their own. Watch events from the cluster arrive on one more thread.

mod admin;
mod backend;
mod cluster;
mod errors;
mod keep_alive;
mod keys;
mod log;
mod members;
mod namespace;
mod own_writes;
mod ports;
mod read_cache;
mod settings;
mod streams;
mod users;
mod wake_list;
mod watch;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use retcd_client::Client;
use retcd_net::{Dialer, descriptors, listener, tls, url};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::keep_alive::LeaderNotice;
use self::members::Members;
use self::own_writes::OwnWrites;
use self::read_cache::ReadCache;
pub use self::settings::{Domain, Settings, UpstreamTls};
use retcd_config::{FeatureGates, MemorySettings, host};
use retcd_http_server::memory_budget::MemoryBudget;
use retcd_ports::admin::access::Pages;
use retcd_ports::client_port::{self, Connections};
use retcd_ports::client_threads::ClientThreads;
use retcd_ports::connection_limit::ConnectionLimit;
use retcd_ports::listeners::Scope;
use retcd_ports::runtime;
use retcd_ports::signal;
use retcd_telemetry::metrics::{Metrics, Sources};

use self::users::Users;
use self::watch::Watches;
use retcd_net::discovery as dns;

/// File descriptors reserved for upstream connections, DNS, certificates and the log.
const OWN_DESCRIPTORS: usize = 64;
/// The grace period for in-flight calls at shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the proxy failed to start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Client(#[from] retcd_client::Error),
    #[error(transparent)]
    Tls(#[from] tls::Error),
    #[error(transparent)]
    SelfSigned(#[from] tls::SelfSignedError),
    #[error(transparent)]
    Discovery(#[from] dns::Error),
    #[error("listen tcp {0}: {1}")]
    Address(String, String),
    #[error(transparent)]
    Listen(#[from] listener::Error),
    #[error("cert has non empty Common Name ({name}): {}", file.display())]
    CommonName { name: String, file: PathBuf },
    #[error("cannot parse {0:?}: {1}")]
    MetricsAddress(String, url::Error),
    #[error("start a thread: {0}")]
    Thread(#[source] io::Error),
}

struct Proxy {
    settings: Settings,
    users: Users,
    cache: Arc<ReadCache>,
    writes: OwnWrites,
    watches: Arc<Watches>,
    members: Members,
    leader: LeaderNotice,
    /// Connects to a member to scrape its metrics.
    dialer: Dialer,
    metrics: Arc<Metrics>,
    memory: Arc<MemoryBudget>,
}

impl Sources for Proxy {
    fn sample(&self, metrics: &Metrics) {
        let [entries, hits, misses] = self.cache.numbers().map(|number| number as u64);
        metrics.grpc_proxy_cache_keys_total.set_count(entries);
        metrics.grpc_proxy_cache_hits_total.set_count(hits);
        metrics.grpc_proxy_cache_misses_total.set_count(misses);
        let coalesced = self.watches.coalesced() as u64;
        metrics.grpc_proxy_watchers_coalescing_total.set_count(coalesced);
    }
}

/// Runs until `stop` is cancelled.
pub fn run(settings: Settings, stop: CancellationToken) -> Result<(), Error> {
    runtime::new().map_err(Error::Thread)?.block_on(serve(settings, stop))
}

async fn serve(settings: Settings, stop: CancellationToken) -> Result<(), Error> {
    let start = async {
        let ports = ports::bind_all(&settings).await?;
        let client = cluster::client(&settings).await?;
        if settings.is_ordered {
            cluster::recover_order(&client).await;
        }
        Ok::<_, Error>((ports, client))
    };
    let Some((ports, client)) = stop.run_until_cancelled(start).await.transpose()? else {
        return Ok(());
    };
    let listen_addr = settings.listen_addr.clone();
    let proxy = Arc::new(Proxy::new(settings, &client)?);

    let (tasks, connections) = (TaskTracker::new(), TaskTracker::new());
    let count = u16::try_from(host::client_threads()).unwrap_or(u16::MAX);
    let threads = ClientThreads::start(count, |_, runtime, end| {
        runtime.block_on(end.run_until_cancelled(wake_list::run()));
    });
    let threads = threads.map_err(Error::Thread)?;
    let clients_max =
        descriptors::limit().saturating_sub(descriptors::open_count() + OWN_DESCRIPTORS);
    let limit = ConnectionLimit::new("clients", clients_max.max(1));
    for (bound, tls_mode, scope) in ports {
        let listener = bound.into_listener().map_err(Error::Thread)?;
        let accepted = Connections::new(
            proxy.clone(),
            proxy.port_settings(scope),
            tls_mode,
            threads.handles(),
            connections.clone(),
            stop.clone(),
        );
        let (limit, stop) = (limit.clone(), stop.clone());
        tasks.spawn(async move {
            stop.run_until_cancelled(accepted.accept(listener, limit)).await;
        });
    }
    tasks.spawn(proxy.clone().register(client.clone(), stop.clone()));
    let interval = proxy.settings.auto_sync_interval;
    let _sync = (!interval.is_zero()).then(|| client.sync_endpoints_every(interval));
    tracing::info!(address = listen_addr, "started gRPC proxy");
    signal::notify_supervisor();

    stop.cancelled().await;
    tasks.close();
    tasks.wait().await;
    connections.close();
    let _ = tokio::time::timeout(STOP_TIMEOUT, connections.wait()).await;
    drop(threads);
    tracing::info!(address = listen_addr, "stop listening gRPC proxy client requests");
    Ok(())
}

impl Proxy {
    fn new(settings: Settings, client: &Client) -> Result<Self, Error> {
        let metrics = Arc::new(Metrics::new(false, &FeatureGates::default()));
        let plan = MemorySettings { message_bytes: u64::MAX, ..Default::default() }.initial_plan();
        let memory = Arc::new(MemoryBudget::new(plan.request_bytes));
        let cache = Arc::<ReadCache>::default();
        let (prefix, runtime) = (&settings.leasing_prefix, Handle::current());
        let leasing_prefix = (!prefix.is_empty()).then(|| prefix.clone().into());
        let watches = Watches::new(runtime.clone(), cache.clone(), memory.clone(), metrics.clone());
        let upstream = &settings.upstream_tls;
        let tls = tls::Settings {
            cert_file: upstream.cert_file.clone(),
            key_file: upstream.key_file.clone(),
            trusted_ca_file: upstream.ca_file.clone(),
            is_self_signed: upstream.skips_verification,
            ..tls::Settings::default()
        };
        Ok(Proxy {
            users: Users::new(client, leasing_prefix),
            cache,
            writes: OwnWrites::default(),
            watches: Arc::new(watches),
            members: Members::new(settings.advertise_client_url.clone()),
            leader: LeaderNotice::new(client.clone(), runtime),
            dialer: Dialer::new(tls, None)?,
            metrics,
            memory,
            settings,
        })
    }

    fn port_settings(&self, scope: Scope) -> client_port::Settings {
        let settings = &self.settings;
        let interval = settings.keepalive_interval;
        client_port::Settings {
            streams_max: settings.streams_max,
            keepalive_interval: (!interval.is_zero()).then_some(interval),
            keepalive_timeout: settings.keepalive_timeout,
            scope,
            is_encrypted: false,
            uses_common_names: false,
            pages: Pages::default(),
            message_bytes_max: settings.send_bytes_max.max(MESSAGE_BYTES_MIN),
            tracer: None,
        }
    }

    /// Keeps this proxy registered, if `--resolver-prefix` is set.
    async fn register(self: Arc<Self>, client: Client, stop: CancellationToken) {
        let (prefix, ttl) = (&self.settings.resolver_prefix, self.settings.resolver_ttl);
        if !prefix.is_empty() {
            self.members.run(&client, prefix, ttl, stop).await;
        }
    }
}

/// Lower bound of the request size limit: grpc-go's default, which etcd's proxy uses.
const MESSAGE_BYTES_MIN: usize = 4 << 20;
