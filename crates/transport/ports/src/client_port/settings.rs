//! Settings of client connections, and the identity of a connection's client.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use retcd_config::Config;
use retcd_http_server::grpc::Origin;
use retcd_telemetry::traces::Tracer;
use tokio_util::sync::CancellationToken;

use crate::admin::access::Pages;
use crate::listeners::Scope;

/// The settings that all connections of a listener share.
#[derive(Debug, Clone)]
pub struct Settings {
    pub streams_max: u32,
    /// Interval of HTTP/2 pings to the client; `None` sends none.
    pub keepalive_interval: Option<Duration>,
    pub keepalive_timeout: Duration,
    pub scope: Scope,
    pub is_encrypted: bool,
    /// Clients may authenticate with the common name of their certificate.
    pub uses_common_names: bool,
    pub pages: Pages,
    /// Limit of a request message.
    pub message_bytes_max: usize,
    /// `None` when tracing is off.
    pub tracer: Option<Arc<Tracer>>,
}

impl Settings {
    /// The settings of a member's listener.
    pub fn new(config: &Config, scope: Scope, tracer: Option<Arc<Tracer>>) -> Self {
        Settings {
            streams_max: config.max_concurrent_streams,
            keepalive_interval: config.keepalive.interval,
            keepalive_timeout: config.keepalive.timeout,
            scope,
            is_encrypted: false,
            uses_common_names: config.client_security.tls.client_cert_auth,
            pages: Pages::new(config),
            message_bytes_max: config.max_receive_bytes(),
            tracer,
        }
    }
}

/// The client of a connection.
#[derive(Debug, Clone, Default)]
pub struct Client {
    /// The address, for the log; a Unix socket has none.
    pub remote: Option<SocketAddr>,
    /// The common name of the verified client certificate, with `--client-cert-auth`; empty when the certificate has
    /// none.
    pub common_name: Option<Arc<str>>,
    /// Both as texts, for the calls.
    pub origin: Option<Arc<Origin>>,
    /// Cancelled when the certificate is revoked, shortly before the connection is closed.
    pub revoked: Option<CancellationToken>,
}
