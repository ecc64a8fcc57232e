//! Accept loop of a client listener. Connections are assigned to the client threads in turn and stay there.

use std::sync::Arc;
use std::time::Duration;

use retcd_config::UrlKind;
use retcd_http_server::grpc::Origin;
use retcd_net::Url;
use retcd_net::listener::{Listener, Socket, Stream};
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::backend::Backend;
use super::connection::{self, Serving};
use super::http2_service::Context;
use super::settings::{Client, Settings};
use crate::connection_limit::{AcceptFailures, ConnectionLimit};
use crate::listeners::{Scope, TlsMode};

/// How long an evicted connection may finish its request.
const EVICTION_GRACE: Duration = Duration::from_millis(500);
/// The pause between connections while memory is exhausted. An operator can still connect.
const MEMORY_PAUSE: Duration = Duration::from_millis(100);

/// The connections of one listener.
pub struct Connections<B> {
    backend: Arc<B>,
    tls_mode: TlsMode,
    plain: Arc<Settings>,
    encrypted: Arc<Settings>,
    threads: Arc<[Handle]>,
    tracker: TaskTracker,
    stop: CancellationToken,
    /// The client thread that gets the next connection.
    next: usize,
}

impl<B: Backend> Connections<B> {
    /// Connections are served on `threads`, tracked by `tracker`, and shut down gracefully when `stop` is cancelled.
    pub fn new(
        backend: Arc<B>,
        settings: Settings,
        tls_mode: TlsMode,
        threads: Arc<[Handle]>,
        tracker: TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        let encrypted = Arc::new(Settings { is_encrypted: true, ..settings.clone() });
        let plain = Arc::new(Settings { is_encrypted: false, ..settings });
        Self { backend, tls_mode, plain, encrypted, threads, tracker, stop, next: 0 }
    }

    /// Accepts connections until it is dropped, as many at a time as `limit` allows.
    pub async fn accept(mut self, listener: Listener, limit: ConnectionLimit) {
        let mut failures = AcceptFailures::default();
        loop {
            let is_for_metrics = self.plain.scope == Scope::Metrics;
            if !is_for_metrics && self.backend.memory().is_exhausted() {
                tokio::time::sleep(MEMORY_PAUSE).await;
            }
            let slot = if is_for_metrics { None } else { Some(limit.slot().await) };
            let socket = match listener.accept().await {
                Ok(socket) => socket,
                Err(error) => {
                    failures.pause(&error, listener.url()).await;
                    continue;
                }
            };
            let thread = &self.threads[self.next];
            self.next = (self.next + 1) % self.threads.len();
            if let Some(slot) = slot {
                self.tracker.spawn_on(self.serve(socket, slot, self.stop.clone()), thread);
                continue;
            }
            let eviction = self.stop.child_token();
            let slot = limit.slot_by_eviction(eviction.clone()).await;
            let serve = self.serve(socket, slot, eviction.clone());
            let serve_until_evicted = async move {
                let mut serve = std::pin::pin!(serve);
                if eviction.run_until_cancelled(&mut serve).await.is_none() {
                    let _ = tokio::time::timeout(EVICTION_GRACE, serve).await;
                }
                eviction.cancel();
            };
            self.tracker.spawn_on(serve_until_evicted, thread);
        }
    }

    fn serve(
        &self,
        socket: Socket,
        slot: OwnedSemaphorePermit,
        stop: CancellationToken,
    ) -> impl Future<Output = ()> + Send + use<B> {
        let begun = Box::pin(self.begin(socket, stop));
        async move {
            let _slot = slot;
            let serving = begun.await;
            if let Some(serving) = serving {
                serving.await;
            }
        }
    }

    /// The handshake, if there is one, and the first bytes. What this needs is gone while the connection is served.
    fn begin(
        &self,
        socket: Socket,
        stop: CancellationToken,
    ) -> impl Future<Output = Option<Serving>> + Send + use<B> {
        let (backend, tls_mode) = (self.backend.clone(), self.tls_mode.clone());
        let (plain, encrypted) = (self.plain.clone(), self.encrypted.clone());
        async move {
            let remote = socket.remote_addr();
            let is_in_process = matches!(socket, Socket::InProcess(_));
            let accepted = tls_mode.accept(socket.into_stream().ok()?, remote, UrlKind::Client);
            let stream = stop.run_until_cancelled(accepted).await??;
            let settings = if matches!(stream, Stream::Tls(_)) { encrypted } else { plain };
            let names = if settings.uses_common_names { stream.peer_names() } else { None };
            let common_name: Option<Arc<str>> = names.map(|names| names.common_name.into());
            let origin = Some(Arc::new(Origin::new(remote, common_name.as_deref(), is_in_process)));
            let client = Client { remote, common_name, origin, revoked: stream.revoked() };
            connection::begin(stream, Context { backend, settings, client }, stop).await
        }
    }
}

/// Logs that a listener serves, with etcd's messages.
pub fn log_serving(url: &Url, scope: Scope, tls_mode: &TlsMode) {
    let address = url.as_str();
    let traffic = match scope {
        Scope::Client => "grpc+http",
        Scope::Grpc => "grpc",
        Scope::Http => "http",
        Scope::Metrics => {
            tracing::info!(address, "serving metrics");
            return;
        }
    };
    if tls_mode.is_plain() {
        let message = "serving client traffic insecurely; this is strongly discouraged!";
        tracing::info!(traffic, address, "{message}");
    }
    if tls_mode.is_encrypted() {
        tracing::info!(traffic, address, "serving client traffic securely");
    }
}
