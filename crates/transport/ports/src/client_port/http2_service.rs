//! Requests over HTTP/2: gRPC calls, and all others.

use std::sync::Arc;
use std::time::Duration;

use http::uri::{PathAndQuery, Uri};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, header, request};
use parking_lot::Mutex;
use retcd_api::error::{Code, RpcError};
use retcd_http_server::grpc::{Body, MessageReader, Metadata};
use retcd_http_server::http_response;
use retcd_http_server::http2::{Call, Fields, Input, Reading, RequestBody, Response, Service};
use retcd_http_server::received_message::{OnlyMessage, ReceivedMessage};
use retcd_routes::{Rpc, RpcType, unknown_method};

use super::backend::{self, Backend, UpgradeSlot};
use super::grpc_calls;
use super::settings::{Client, Settings};
use crate::listeners::Scope;

/// How the content types of gRPC begin.
const GRPC: &[u8] = b"application/grpc";

/// Stays empty: the gateway upgrades to a WebSocket over HTTP/1.1 only.
static NO_UPGRADE: UpgradeSlot = Mutex::new(None);

/// The backend, for one connection.
pub(super) struct ClientService<B>(pub(super) Arc<Context<B>>);

/// What all calls of a connection need.
pub(super) struct Context<B> {
    pub(super) backend: Arc<B>,
    pub(super) settings: Arc<Settings>,
    pub(super) client: Client,
}

/// The header fields of a request.
#[derive(Clone)]
pub(super) enum Head {
    Grpc(Arc<GrpcHead>),
    /// A gRPC call that fails by its head.
    Failed(Arc<RpcError>),
    /// Not gRPC.
    Http(Arc<request::Parts>),
    Invalid,
}

pub(super) struct GrpcHead {
    pub(super) rpc: Rpc,
    pub(super) metadata: Metadata,
    /// All fields; `None` while tracing is off.
    pub(super) fields: Option<Box<HeaderMap>>,
}

impl<B: Backend> Service for ClientService<B> {
    type Head = Head;

    fn head(&self, fields: &Fields) -> Head {
        let Context { settings, client, .. } = &*self.0;
        let (mut method, mut path, mut is_grpc) = (&b""[..], &b""[..], false);
        for (name, value) in fields.iter() {
            match name {
                b":method" => method = value,
                b":path" => path = value,
                b"content-type" => is_grpc = is_grpc_type(value),
                _ => {}
            }
        }
        if !is_grpc || !matches!(settings.scope, Scope::Client | Scope::Grpc) {
            return http_head(method, path, fields)
                .map_or(Head::Invalid, |head| Head::Http(head.into()));
        }
        let failed = |error| Head::Failed(Arc::new(error));
        if method != b"POST" {
            return failed(RpcError::other(Code::Internal, "gRPC calls are POST requests"));
        }
        let path = String::from_utf8_lossy(path);
        let Some(rpc) = Rpc::from_path(&path) else { return failed(unknown_method(&path)) };
        let mut metadata = match Metadata::new(fields.iter(), client.common_name.clone()) {
            Ok(metadata) => metadata,
            Err(error) => return failed(error),
        };
        metadata.origin.clone_from(&client.origin);
        // A trace does without fields that nobody could have.
        let fields =
            settings.tracer.as_ref().map(|_| header_map(fields).unwrap_or_default().into());
        Head::Grpc(Arc::new(GrpcHead { rpc, metadata, fields }))
    }

    fn reading(&self, head: &Head) -> Reading {
        match head {
            Head::Grpc(head) if head.rpc.kind() != RpcType::BidiStream => Reading::Message,
            _ => Reading::Stream,
        }
    }

    fn timeout(&self, head: &Head) -> Option<Duration> {
        if let Head::Grpc(head) = head { head.metadata.timeout } else { None }
    }

    fn whole_message(&self, body: &[u8]) -> Option<ReceivedMessage> {
        ReceivedMessage::small(body, self.0.settings.message_bytes_max)
    }

    fn collect_message(&self, head: &Head) -> OnlyMessage {
        let is_gzip = matches!(head, Head::Grpc(head) if head.metadata.is_gzip);
        let reader = MessageReader::new(self.0.settings.message_bytes_max, is_gzip);
        OnlyMessage::new(reader, self.0.backend.memory().clone())
    }

    fn call(&self, head: &Head, input: Input) -> Call {
        let context = self.0.clone();
        match (head.clone(), input) {
            (Head::Grpc(head), Input::Message(message)) if head.rpc.kind() == RpcType::Unary => {
                Box::pin(grpc_calls::unary(context, head, message))
            }
            (Head::Grpc(head), input) => {
                Box::pin(async move { grpc_calls::stream(&context, &head, input) })
            }
            (Head::Failed(error), _) => {
                let error = RpcError::clone(&error);
                Box::pin(std::future::ready(Response::Failed(error)))
            }
            (Head::Http(head), Input::Stream(body)) => Box::pin(http(context, head, body)),
            (Head::Http(_) | Head::Invalid, _) => {
                let refusal = http_response::error(StatusCode::BAD_REQUEST, "invalid request");
                Box::pin(std::future::ready(Response::Http(refusal.map(Body::Plain))))
            }
        }
    }
}

/// Whether a content type is gRPC's, with whatever encoding of messages and parameters.
fn is_grpc_type(content_type: &[u8]) -> bool {
    let rest = content_type.strip_prefix(GRPC);
    rest.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

async fn http<B: Backend>(
    context: Arc<Context<B>>,
    head: Arc<request::Parts>,
    body: RequestBody,
) -> Response {
    let Context { backend, settings, client } = &*context;
    let content_type =
        head.headers.get(header::CONTENT_TYPE).map_or(&b""[..], |kind| kind.as_bytes());
    // Such as gRPC-Web, which needs a proxy.
    let is_like_grpc = content_type.starts_with(GRPC);
    if settings.scope == Scope::Grpc || is_like_grpc && settings.scope == Scope::Client {
        return Response::Http(grpc_calls::refuse_content_type(content_type));
    }
    let request = Request::from_parts(request::Parts::clone(&head), body);
    Response::Http(backend::http(backend, request, client, settings, &NO_UPGRADE).await)
}

/// The head of a request other than gRPC. The authority, which need not be one of a URI, becomes the field `host`.
fn http_head(method: &[u8], path: &[u8], fields: &Fields) -> Option<request::Parts> {
    let mut request = Request::new(());
    *request.method_mut() = Method::from_bytes(method).ok()?;
    *request.uri_mut() = Uri::from(PathAndQuery::try_from(path).ok()?);
    *request.version_mut() = http::Version::HTTP_2;
    *request.headers_mut() = header_map(fields)?;
    let authority = fields.iter().find(|(name, _)| *name == b":authority");
    if let Some((_, authority)) = authority {
        request.headers_mut().insert(header::HOST, HeaderValue::from_bytes(authority).ok()?);
    }
    Some(request.into_parts().0)
}

/// The fields but for those with a colon. `None`: there are too many.
fn header_map(fields: &Fields) -> Option<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (name, value) in fields.iter() {
        if let (Ok(name), Ok(value)) =
            (HeaderName::from_bytes(name), HeaderValue::from_bytes(value))
        {
            headers.try_append(name, value).ok()?;
        }
    }
    Some(headers)
}
