//! The client ports of a host that waits before its member starts: to join, to be replaced, or for its disk.
//!
//! `/livez` succeeds, since a restart would not help. The status and `/readyz` name the reason, and all other calls are refused.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use parking_lot::Mutex;
use prost::Message as _;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::AlarmType;
use retcd_api::{ETCD_VERSION, etcdserverpb as pb};
use retcd_config::Config;
use retcd_gateway::Answers;
use retcd_http_server::grpc::{Body, Metadata};
use retcd_http_server::memory_budget::MemoryBudget;
use retcd_ports::admin::{self, HealthSource, RaftVars, access};
use retcd_ports::calls::{Call, Requests};
use retcd_ports::client_port::{Backend, Client, Connections, Settings, UpgradeSlot};
use retcd_ports::connection_limit::ConnectionLimit;
use retcd_ports::listeners::{ClientListener, Scope};
use retcd_routes::Rpc;
use retcd_telemetry::metrics::{Metrics, Sources};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

/// How long the member waits for a leader before it serves without one. It still becomes ready later.
pub const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// Connections per listener. Further ones wait in the listen backlog.
const CONNECTIONS_MAX: usize = 128;

/// Serves the ports from the first `set_reason` until it is dropped.
pub struct WaitingPorts<'a> {
    config: &'a Config,
    listeners: &'a [ClientListener],
    began: Instant,
    serving: Mutex<Option<(Arc<WaitingHost>, DropGuard)>>,
}

struct WaitingHost {
    config: Config,
    /// The reason, and the error for calls.
    reason: Mutex<(String, RpcError)>,
    metrics: Arc<Metrics>,
    memory: Arc<MemoryBudget>,
}

impl<'a> WaitingPorts<'a> {
    pub fn new(config: &'a Config, listeners: &'a [ClientListener]) -> Self {
        WaitingPorts { config, listeners, began: Instant::now(), serving: Mutex::default() }
    }

    /// Sets what the host waits for, and the error that calls get. Must be called within a Tokio runtime.
    pub(crate) fn set_reason(&self, reason: &str, refusal: RpcError) {
        let reason = (format!("etcdserver: {reason}"), refusal);
        let mut serving = self.serving.lock();
        match &*serving {
            Some((host, _)) => *host.reason.lock() = reason,
            None => *serving = Some(self.serve(reason)),
        }
    }

    fn serve(&self, reason: (String, RpcError)) -> (Arc<WaitingHost>, DropGuard) {
        let config = self.config;
        let host = Arc::new(WaitingHost {
            config: config.clone(),
            reason: Mutex::new(reason),
            metrics: Arc::new(Metrics::new(config.extensive_metrics, &config.feature_gates)),
            memory: Arc::new(MemoryBudget::new(config.memory().initial_plan().request_bytes)),
        });
        let stop = CancellationToken::new();
        for ClientListener { bound, scope, tls_mode } in self.listeners {
            let Ok(listener) = bound.lend() else { continue };
            let connections = Connections::new(
                host.clone(),
                Settings::new(config, *scope, None),
                tls_mode.clone(),
                Arc::new([Handle::current()]),
                TaskTracker::new(),
                stop.clone(),
            );
            // Accept clients only after a delay: if the wait is short, the member serves them from the backlog and none is refused.
            let opens =
                if *scope == Scope::Metrics { self.began } else { self.began + READY_TIMEOUT };
            tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
                tokio::time::sleep_until(opens.into()).await;
                connections
                    .accept(listener, ConnectionLimit::new("clients", CONNECTIONS_MAX))
                    .await;
            }));
        }
        (host, stop.drop_guard())
    }
}

impl WaitingHost {
    fn refusal(&self) -> RpcError {
        self.reason.lock().1.clone()
    }

    fn answer(&self, rpc: Option<Rpc>) -> Result<Bytes, RpcError> {
        if rpc != Some(Rpc::Status) {
            return Err(self.refusal());
        }
        let status = pb::StatusResponse {
            header: Some(pb::ResponseHeader::default()),
            version: ETCD_VERSION.to_owned(),
            errors: vec![self.reason.lock().0.clone()],
            ..pb::StatusResponse::default()
        };
        Ok(status.encode_to_vec().into())
    }
}

impl Backend for WaitingHost {
    fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    fn memory(&self) -> &Arc<MemoryBudget> {
        &self.memory
    }

    async fn unary(
        &self,
        call: &mut Call<&Metrics>,
        _: &Metadata,
        _: Bytes,
        _: &Client,
    ) -> Result<Body, RpcError> {
        Ok(Body::message(&[], self.answer(Some(call.rpc))?))
    }

    fn server_stream(self: &Arc<Self>, _: Rpc, _: &Metadata, _: Bytes) -> Result<Body, RpcError> {
        Err(self.refusal())
    }

    fn bidi_stream(self: &Arc<Self>, _: Rpc, _: &Metadata, _: Requests) -> Result<Body, RpcError> {
        Err(self.refusal())
    }

    async fn http<B>(
        self: &Arc<Self>,
        request: Request<B>,
        _: &Client,
        settings: &Settings,
        _: &UpgradeSlot,
    ) -> Response<Body>
    where
        B: http_body::Body<Data = Bytes> + Unpin + Send + Sync + 'static,
    {
        let is_for_clients = settings.scope != Scope::Metrics;
        if is_for_clients
            && !settings.is_encrypted
            && let Some(refusal) = access::refuse_host(&request, &self.config.host_whitelist)
        {
            return refusal.map(Body::Plain);
        }
        let has_gateway = is_for_clients && self.config.enable_grpc_gateway;
        if has_gateway && retcd_gateway::serves(request.uri().path()) {
            let limits = retcd_gateway::Limits::new(settings.message_bytes_max);
            let response = retcd_gateway::handle(request, &**self, limits).await;
            return response.map(Body::from);
        }
        admin::handle(Scope::Metrics, &request.map(drop), &**self).await.map(Body::Plain)
    }

    /// Never called: no request is upgraded.
    async fn websocket(
        self: &Arc<Self>,
        _: retcd_gateway::Upgrade,
        _: impl AsyncRead + AsyncWrite + Unpin + Send,
        _: &Client,
        _: &Settings,
    ) {
    }
}

impl retcd_gateway::Services for WaitingHost {
    async fn unary(
        &self,
        method: &'static str,
        _: HeaderMap,
        _: Bytes,
    ) -> Result<retcd_gateway::Message, RpcError> {
        Ok(retcd_gateway::Message { first: self.answer(Rpc::from_path(method))?, rest: None })
    }

    fn server_stream(
        &self,
        _: &'static str,
        _: HeaderMap,
        _: Bytes,
    ) -> Result<Box<dyn Answers>, RpcError> {
        Err(self.refusal())
    }

    fn bidi_stream(
        &self,
        _: &'static str,
        _: HeaderMap,
        _: retcd_gateway::Requests,
    ) -> Result<Box<dyn Answers>, RpcError> {
        Err(self.refusal())
    }
}

impl HealthSource for WaitingHost {
    fn has_leader(&self) -> bool {
        false
    }

    fn alarms(&self) -> Vec<AlarmType> {
        Vec::new()
    }

    fn is_learner(&self) -> bool {
        false
    }

    /// This is the liveness check.
    async fn serializable_read(&self) -> Result<(), String> {
        Ok(())
    }

    async fn linearizable_read(&self) -> Result<(), String> {
        Err(self.reason.lock().0.clone())
    }

    fn cluster_version(&self) -> Option<String> {
        None
    }

    fn storage_version(&self) -> Option<String> {
        None
    }

    fn raft_vars(&self) -> RaftVars {
        RaftVars { id: 0, term: 0, commit: 0, applied: 0, leader: None, is_learner: false }
    }

    fn is_pprof_enabled(&self) -> bool {
        false
    }

    fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    fn render_metrics(&self) -> String {
        self.metrics.render(self)
    }
}

impl Sources for WaitingHost {
    fn sample(&self, _: &Metrics) {}
}
