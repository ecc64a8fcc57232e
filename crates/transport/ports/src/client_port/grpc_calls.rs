//! gRPC calls over HTTP/2: calls the method of a request, and gives its answer to the connection.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll};

use bytes::Bytes;
use http::{HeaderValue, Response as HttpResponse, StatusCode, header};
use retcd_api::error::{Code, RpcError};
use retcd_http_server::grpc::{Body, MessageReader, MessageStream, add_status};
use retcd_http_server::http2::{Input, Response};
use retcd_http_server::received_message::{ReceivedMemory, ReceivedMessage};
use retcd_telemetry::traces::TracedCall;
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::backend::Backend;
use super::http2_service::{Context, GrpcHead};
use crate::calls::{Call, CountedStream, Requests, SharedCall};

fn trace<B>(context: &Context<B>, head: &GrpcHead) -> Option<Box<TracedCall>> {
    let tracer = context.settings.tracer.as_ref()?;
    tracer.begin(head.rpc.path(), head.fields.as_ref()?)
}

fn response(answer: Result<Body, RpcError>) -> Response {
    answer.map_or_else(Response::Failed, Response::Grpc)
}

/// Answers a unary call.
pub(super) async fn unary<B: Backend>(
    context: Arc<Context<B>>,
    head: Arc<GrpcHead>,
    message: Result<ReceivedMessage, RpcError>,
) -> Response {
    let backend = &*context.backend;
    let traced = trace(&context, &head);
    let mut call = Call::begin(&**backend.metrics(), head.rpc, &head.metadata, traced);
    let answer = async {
        let message = message?;
        call.received(&message.bytes);
        let bytes = message.bytes.clone();
        backend.unary(&mut call, &head.metadata, bytes, &context.client).await
    };
    let answer = answer.await;
    call.end(answer.as_ref().err());
    response(answer.map_err(|error| call.for_client(error)))
}

/// Opens the response stream of a streaming call.
pub(super) fn stream<B: Backend>(context: &Context<B>, head: &GrpcHead, input: Input) -> Response {
    let metrics = context.backend.metrics().clone();
    let call = Call::begin(metrics, head.rpc, &head.metadata, trace(context, head)).shared();
    let opened = open_stream(context, head, input, &call);
    if let Err(error) = &opened {
        call.lock().end(Some(error));
    }
    response(opened.map(|stream| Body::Stream(Box::new(CountedStream::new(stream, call)))))
}

fn open_stream<B: Backend>(
    context: &Context<B>,
    head: &GrpcHead,
    input: Input,
    call: &SharedCall,
) -> Result<Box<dyn MessageStream>, RpcError> {
    let Context { backend, settings, .. } = context;
    let opened = match input {
        Input::Stream(body) => {
            let requests = Requests::Grpc {
                body,
                reader: MessageReader::new(settings.message_bytes_max, head.metadata.is_gzip),
                call: call.clone(),
                budget: backend.memory().clone(),
                memory: ReceivedMemory::default(),
                partial_bytes: 0,
            };
            backend.bidi_stream(head.rpc, &head.metadata, requests)
        }
        Input::Message(message) => {
            let message = message?;
            call.lock().received(&message.bytes);
            backend.server_stream(head.rpc, &head.metadata, message.bytes.clone())
        }
    };
    let stream = opened?.into_stream();
    let Some(revoked) = context.client.revoked.clone() else { return Ok(stream) };
    Ok(Box::new(UntilRevoked { stream, revoked: Box::pin(revoked.cancelled_owned()) }))
}

/// Ends a stream when its client's certificate is revoked, with an error that clients do not retry.
struct UntilRevoked {
    stream: Box<dyn MessageStream>,
    revoked: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl MessageStream for UntilRevoked {
    fn poll_messages(
        &mut self,
        context: &mut task::Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        if self.revoked.as_mut().poll(context).is_pending() {
            return self.stream.poll_messages(context);
        }
        let text = "etcdserver: the client certificate is revoked";
        Poll::Ready(Some(Err(RpcError::other(Code::PermissionDenied, text))))
    }

    fn poll_ending(&mut self, context: &mut task::Context<'_>) -> Poll<()> {
        self.stream.poll_ending(context)
    }
}

/// The response to a request other than gRPC where only gRPC is served, as etcd's gRPC library writes it.
pub(super) fn refuse_content_type(content_type: &[u8]) -> HttpResponse<Body> {
    let content_type = String::from_utf8_lossy(content_type);
    let text = format!("invalid gRPC request content-type {content_type:?}");
    let error = RpcError::other(Code::InvalidArgument, text);
    let mut response = HttpResponse::new(Body::Empty);
    *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    add_status(headers, Some(&error));
    response
}
