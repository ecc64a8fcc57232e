//! Accept loop of a client listener. Connections are assigned to the client threads in turn and stay there.

use std::sync::Arc;

use retcd_config::UrlKind;
use retcd_http_server::grpc::Origin;
use retcd_net::Url;
use retcd_net::listener::{Listener, Socket, Stream};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::backend::Backend;
use super::connection::{self, Serving};
use super::http2_service::Context;
use super::settings::{Client, Settings};
use crate::connection_limit::{AcceptFailures, ConnectionLimit};
use crate::listeners::{Scope, TlsMode};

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
            let slot = limit.slot().await;
            let socket = match listener.accept().await {
                Ok(socket) => socket,
                Err(error) => {
                    failures.pause(&error, listener.url()).await;
                    continue;
                }
            };
            let thread = &self.threads[self.next];
            self.next = (self.next + 1) % self.threads.len();
            let begun = Box::pin(self.begin(socket));
            let serve = async move {
                let _slot = slot;
                let serving = begun.await;
                if let Some(serving) = serving {
                    serving.await;
                }
            };
            self.tracker.spawn_on(serve, thread);
        }
    }

    /// The handshake, if there is one, and the first bytes. What this needs is gone while the connection is served.
    fn begin(&self, socket: Socket) -> impl Future<Output = Option<Serving>> + Send + use<B> {
        let (backend, tls_mode, stop) =
            (self.backend.clone(), self.tls_mode.clone(), self.stop.clone());
        let (plain, encrypted) = (self.plain.clone(), self.encrypted.clone());
        async move {
            let remote = socket.remote_addr();
            let accepted = tls_mode.accept(socket.into_stream().ok()?, remote, UrlKind::Client);
            let stream = stop.run_until_cancelled(accepted).await??;
            let settings = if matches!(stream, Stream::Tls(_)) { encrypted } else { plain };
            let names = if settings.uses_common_names { stream.peer_names() } else { None };
            let common_name: Option<Arc<str>> = names.map(|names| names.common_name.into());
            let origin = Some(Arc::new(Origin::new(remote, common_name.as_deref())));
            let client = Client { remote, common_name, origin };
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
