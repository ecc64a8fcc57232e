//! The services of a member, as the backend of its client ports.
//!
//! gRPC calls go straight to the services. Other requests go through `routes`: access checks, then the console, the JSON
//! gateway, which calls the services in process (`gateway`), or the [admin endpoints](retcd_ports::admin).

mod gateway;
mod received_body;
mod routes;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{Request, Response};
use retcd_api::error::{Code, RpcError};
use retcd_http_server::grpc::{Body, Metadata, frame_prefix};
use retcd_http_server::memory_budget::MemoryBudget;
use retcd_ports::calls::{Call, Requests};
use retcd_ports::client_port::{Backend, Client, Settings, UpgradeSlot};
use retcd_routes::Rpc;
use retcd_telemetry::metrics::Metrics;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::calls::Answer;
use crate::services::Services;
use crate::services::dispatch::{self, execute};

/// The largest message that clients accept, and etcd sends.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

impl Backend for Services {
    fn metrics(&self) -> &Arc<Metrics> {
        self.node.local.metrics()
    }

    fn memory(&self) -> &Arc<MemoryBudget> {
        self.node.local.memory()
    }

    async fn unary(
        &self,
        call: &mut Call<&Metrics>,
        metadata: &Metadata,
        message: Bytes,
        client: &Client,
    ) -> Result<Body, RpcError> {
        let answer = execute(self, call, metadata, message, client.remote).await?;
        message_body(answer, self, call)
    }

    fn server_stream(
        self: &Arc<Self>,
        rpc: Rpc,
        metadata: &Metadata,
        message: Bytes,
    ) -> Result<Body, RpcError> {
        dispatch::server_stream(rpc, self, metadata, message)
    }

    fn bidi_stream(
        self: &Arc<Self>,
        rpc: Rpc,
        metadata: &Metadata,
        requests: Requests,
    ) -> Result<Body, RpcError> {
        dispatch::bidi_stream(rpc, self, metadata, requests)
    }

    async fn http<B>(
        self: &Arc<Self>,
        request: Request<B>,
        client: &Client,
        settings: &Settings,
        upgrade: &UpgradeSlot,
    ) -> Response<Body>
    where
        B: http_body::Body<Data = Bytes> + Unpin + Send + Sync + 'static,
    {
        routes::answer(request, client, settings, self, upgrade).await
    }

    async fn websocket(
        self: &Arc<Self>,
        upgrade: retcd_gateway::Upgrade,
        io: impl AsyncRead + AsyncWrite + Unpin + Send,
        client: &Client,
        settings: &Settings,
    ) {
        routes::websocket(upgrade, io, client, self, settings).await;
    }
}

fn message_body(
    answer: Answer,
    services: &Services,
    call: &mut Call<&Metrics>,
) -> Result<Body, RpcError> {
    let header = services.header(&answer);
    let all_bytes = header.len() as u64 + answer.body_bytes();
    let message_bytes = usize::try_from(all_bytes).ok().filter(|all| *all <= MESSAGE_BYTES_MAX);
    let Some(message_bytes) = message_bytes else {
        let text = format!(
            "grpc: trying to send message larger than max ({all_bytes} vs. {MESSAGE_BYTES_MAX})"
        );
        return Err(RpcError::other(Code::ResourceExhausted, text));
    };
    call.sent(message_bytes);
    let Some(rest) = answer.rest else { return Ok(Body::message(&header, answer.body)) };
    let head = [&frame_prefix(message_bytes)[..], &header].concat();
    let first = [Bytes::from(head), answer.body].map(Ok);
    Ok(Body::Large(stream::iter(first).chain(rest.into_pieces()).boxed()))
}
