//! Calls from the JSON gateway to the gRPC services, in process: by method path, with encoded messages without frames.

use std::ops::Deref;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::StreamExt;
use http::HeaderMap;
use retcd_api::error::RpcError;
use retcd_gateway::{Answers, Message, Requests};
use retcd_http_server::grpc::{Body, MessageReader, MessageStream, Metadata};
use retcd_http_server::memory_budget::Use;
use retcd_ports::client_port::Client;
use retcd_routes::{Rpc, unknown_method};
use retcd_telemetry::metrics::Metrics;
use retcd_telemetry::traces::Tracer;

use crate::services::Services;
use crate::services::dispatch::{self, execute};
use retcd_ports::calls::{
    Call, CountedStream, MessageSource, Requests as CallRequests, SharedCall,
};

/// The gRPC services, for the calls of one gateway request.
pub(crate) struct InProcessServices<'a> {
    pub(crate) services: &'a Arc<Services>,
    pub(crate) client: &'a Client,
    pub(crate) tracer: Option<&'a Arc<Tracer>>,
}

/// A call that has started.
struct StartedCall<M: Deref<Target = Metrics>> {
    rpc: Rpc,
    metadata: Metadata,
    call: Call<M>,
}

impl InProcessServices<'_> {
    /// Looks the method up, and starts the metrics and the trace of the call.
    fn begin<M: Deref<Target = Metrics>>(
        &self,
        metrics: M,
        method: &str,
        headers: &HeaderMap,
    ) -> Result<StartedCall<M>, RpcError> {
        let rpc = Rpc::from_path(method).ok_or_else(|| unknown_method(method))?;
        let traced = self.tracer.and_then(|tracer| tracer.begin(rpc.path(), headers));
        // The common name of the client certificate is ignored: see `refuse_common_name`.
        let mut metadata = Metadata::of_headers(headers)?;
        metadata.origin.clone_from(&self.client.origin);
        let call = Call::begin(metrics, rpc, &metadata, traced);
        Ok(StartedCall { rpc, metadata, call })
    }
}

/// The responses of a streaming call, or the error if it could not be opened.
fn responses(body: Result<Body, RpcError>, call: SharedCall) -> Result<Box<dyn Answers>, RpcError> {
    match body {
        Ok(body) => Ok(Box::new(Unframed::new(CountedStream::new(body.into_stream(), call)))),
        Err(error) => {
            call.lock().end(Some(&error));
            Err(error)
        }
    }
}

impl retcd_gateway::Services for InProcessServices<'_> {
    async fn unary(
        &self,
        method: &'static str,
        metadata: HeaderMap,
        request: Bytes,
    ) -> Result<Message, RpcError> {
        let services = self.services;
        let StartedCall { metadata, mut call, .. } =
            self.begin(&**services.node.local.metrics(), method, &metadata)?;
        call.received(&request);
        let answer = execute(services, &mut call, &metadata, request, None).await;
        call.end(answer.as_ref().err());
        let answer = answer?;
        let mut first = services.header(&answer);
        call.sent(first.len() + usize::try_from(answer.body_bytes()).unwrap_or(usize::MAX));
        first.extend_from_slice(&answer.body);
        let Some(rest) = answer.rest else {
            return Ok(Message { first: first.into(), rest: None });
        };
        if call.rpc == Rpc::Range {
            return Ok(Message { first: first.into(), rest: Some(rest.into_fields().boxed()) });
        }
        // A transaction's ranges are nested fields, so the JSON conversion needs the whole message.
        let bytes = usize::try_from(rest.remaining()).unwrap_or(usize::MAX);
        let _held = services.node.local.memory().reserve(Use::Answers, bytes.saturating_mul(3))?;
        let mut pieces = rest.into_pieces().boxed();
        while let Some(piece) = pieces.next().await {
            first.extend_from_slice(&piece?);
        }
        Ok(Message { first: first.into(), rest: None })
    }

    fn server_stream(
        &self,
        method: &'static str,
        metadata: HeaderMap,
        request: Bytes,
    ) -> Result<Box<dyn Answers>, RpcError> {
        let StartedCall { rpc, metadata, call } =
            self.begin(self.services.node.local.metrics().clone(), method, &metadata)?;
        let call = call.shared();
        call.lock().received(&request);
        responses(dispatch::server_stream(rpc, self.services, &metadata, request), call)
    }

    fn bidi_stream(
        &self,
        method: &'static str,
        metadata: HeaderMap,
        requests: Requests,
    ) -> Result<Box<dyn Answers>, RpcError> {
        let StartedCall { rpc, metadata, call } =
            self.begin(self.services.node.local.metrics().clone(), method, &metadata)?;
        let call = call.shared();
        let requests =
            CallRequests::Gateway(Box::new(JsonRequests { requests, call: call.clone() }));
        responses(dispatch::bidi_stream(rpc, self.services, &metadata, requests), call)
    }
}

struct JsonRequests {
    requests: Requests,
    call: SharedCall,
}

impl MessageSource for JsonRequests {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, RpcError>>> {
        let request = ready!(self.requests.poll_next(context));
        if let Some(Ok(message)) = &request {
            self.call.lock().received(message);
        }
        Poll::Ready(request)
    }
}

/// The responses of a streaming call without their gRPC frames.
struct Unframed {
    stream: CountedStream,
    reader: MessageReader,
}

impl Unframed {
    fn new(stream: CountedStream) -> Self {
        // Responses of this member are not compressed, and need no size limit.
        Unframed { stream, reader: MessageReader::new(usize::MAX, false) }
    }
}

impl Answers for Unframed {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, RpcError>>> {
        loop {
            if let Some(message) = self.reader.next_message().transpose() {
                return Poll::Ready(Some(message));
            }
            match ready!(self.stream.poll_messages(context)) {
                Some(Ok(frames)) => self.reader.push(frames),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
    }
}
