//! Calls from the JSON gateway to the gRPC services, in process: by method path, with encoded messages without frames.

use std::ops::Deref;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use http::HeaderMap;
use retcd_api::error::{Code, RpcError};
use retcd_gateway::{Answers, Message, Requests};
use retcd_http_server::grpc::{Body, MessageReader, MessageStream, Metadata};
use retcd_http_server::memory_budget::{MemoryBudget, Reservation, SMALL_BYTES, Use};
use retcd_ports::client_port::Client;
use retcd_routes::{Rpc, unknown_method};
use retcd_telemetry::metrics::Metrics;
use retcd_telemetry::traces::Tracer;
use tokio::time::Instant;

use crate::services::Services;
use crate::services::dispatch::{self, execute};
use retcd_ports::calls::{
    Call, CountedStream, MessageSource, Requests as CallRequests, SharedCall,
};

/// A response is held encoded, decoded and as text.
const JSON_COPIES: usize = 3;
/// How long a response of a stream waits for its memory before the stream fails.
const STREAM_WAIT: Duration = Duration::from_secs(30);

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
fn responses(
    services: &Services,
    body: Result<Body, RpcError>,
    call: SharedCall,
) -> Result<Box<dyn Answers>, RpcError> {
    let memory = services.node.local.memory().clone();
    match body {
        Ok(body) => {
            Ok(Box::new(Unframed::new(CountedStream::new(body.into_stream(), call), memory)))
        }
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
        let _held = services
            .node
            .local
            .memory()
            .reserve(Use::Answers, bytes.saturating_mul(JSON_COPIES))?;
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
        responses(
            self.services,
            dispatch::server_stream(rpc, self.services, &metadata, request),
            call,
        )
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
        responses(
            self.services,
            dispatch::bidi_stream(rpc, self.services, &metadata, requests),
            call,
        )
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
    memory: Arc<MemoryBudget>,
    /// The memory of a large response while it is collected.
    held: Option<Reservation>,
    /// The memory of its text, which is sent before the next response is taken.
    sent: Option<Reservation>,
    waiting: Option<BoxFuture<'static, Result<Reservation, RpcError>>>,
}

impl Unframed {
    fn new(stream: CountedStream, memory: Arc<MemoryBudget>) -> Self {
        // Responses of this member are not compressed, and need no size limit.
        let reader = MessageReader::new(usize::MAX, false);
        Unframed { stream, reader, memory, held: None, sent: None, waiting: None }
    }

    /// Waits for the memory of the next response, if that is large.
    fn poll_memory(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RpcError>> {
        let bytes = self.reader.next_len().unwrap_or(0);
        if bytes <= SMALL_BYTES || self.held.is_some() {
            return Poll::Ready(Ok(()));
        }
        if bytes > self.memory.largest_request() {
            let text = "etcdserver: the response is too large for JSON within the memory limit";
            return Poll::Ready(Err(RpcError::other(Code::ResourceExhausted, text)));
        }
        let waiting = self.waiting.get_or_insert_with(|| {
            let memory = self.memory.clone();
            let bytes = bytes.saturating_mul(JSON_COPIES).min(memory.largest_request());
            Box::pin(async move {
                memory.wait_for(Use::Reads, bytes, Instant::now() + STREAM_WAIT).await
            })
        });
        let held = ready!(waiting.as_mut().poll(context));
        self.waiting = None;
        Poll::Ready(held.map(|held| self.held = Some(held)))
    }
}

impl Answers for Unframed {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, RpcError>>> {
        self.sent = None;
        loop {
            if let Err(error) = ready!(self.poll_memory(context)) {
                return Poll::Ready(Some(Err(error)));
            }
            if let Some(message) = self.reader.next_message().transpose() {
                let bytes = message.as_ref().map_or(0, |message| 2 * message.len());
                self.sent = self.held.take().map(|_| self.memory.take(Use::Answers, bytes));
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
