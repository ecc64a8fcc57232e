//! What stands behind a client port: the services of a member, or those of the gRPC proxy.

use std::sync::Arc;

use bytes::Bytes;
use http::{Method, Request, Response};
use parking_lot::Mutex;
use retcd_api::error::RpcError;
use retcd_http_server::grpc::{Body, Metadata};
use retcd_http_server::memory_budget::MemoryBudget;
use retcd_routes::Rpc;
use retcd_telemetry::metrics::Metrics;
use tokio::io::{AsyncRead, AsyncWrite};

use super::settings::{Client, Settings};
use crate::calls::{Call, Requests};

/// Set by a request that upgrades its connection to a WebSocket; the connection then serves it with
/// [`Backend::websocket`].
pub type UpgradeSlot = Mutex<Option<retcd_gateway::Upgrade>>;

pub trait Backend: Send + Sync + 'static {
    fn metrics(&self) -> &Arc<Metrics>;

    /// Counts what requests hold.
    fn memory(&self) -> &Arc<MemoryBudget>;

    /// Executes a unary call.
    fn unary(
        &self,
        call: &mut Call<&Metrics>,
        metadata: &Metadata,
        message: Bytes,
        client: &Client,
    ) -> impl Future<Output = Result<Body, RpcError>> + Send;

    /// Opens the responses of a call with one request.
    fn server_stream(
        self: &Arc<Self>,
        rpc: Rpc,
        metadata: &Metadata,
        message: Bytes,
    ) -> Result<Body, RpcError>;

    /// Opens the responses of a call with a stream of requests.
    fn bidi_stream(
        self: &Arc<Self>,
        rpc: Rpc,
        metadata: &Metadata,
        requests: Requests,
    ) -> Result<Body, RpcError>;

    /// Answers a request that is not gRPC.
    fn http<B>(
        self: &Arc<Self>,
        request: Request<B>,
        client: &Client,
        settings: &Settings,
        upgrade: &UpgradeSlot,
    ) -> impl Future<Output = Response<Body>> + Send
    where
        B: http_body::Body<Data = Bytes> + Unpin + Send + Sync + 'static;

    /// Serves a connection that a request has upgraded to a WebSocket.
    fn websocket(
        self: &Arc<Self>,
        upgrade: retcd_gateway::Upgrade,
        io: impl AsyncRead + AsyncWrite + Unpin + Send,
        client: &Client,
        settings: &Settings,
    ) -> impl Future<Output = ()> + Send;
}

/// Passes a request that is not gRPC to the backend, unless it comes from a foreign web page.
pub(super) async fn http<B>(
    backend: &Arc<impl Backend>,
    request: Request<B>,
    client: &Client,
    settings: &Settings,
    upgrade: &UpgradeSlot,
) -> Response<Body>
where
    B: http_body::Body<Data = Bytes> + Unpin + Send + Sync + 'static,
{
    // The console's files are public. With them, a console under a foreign name shows the refusal.
    let is_public =
        request.method() == Method::GET && request.uri().path().starts_with("/console/");
    match settings.pages.refuse(request.headers(), settings.is_encrypted).filter(|_| !is_public) {
        Some(refusal) => refusal.map(Body::Plain),
        None => backend.http(request, client, settings, upgrade).await,
    }
}
