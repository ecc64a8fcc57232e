//! Handles one HTTP request: finds its route, calls the method, and converts the response.

use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderMap, HeaderName, Method, Request, Response};
use retcd_api::error::{Code, RpcError};
use tokio::time::{Instant, sleep_until};

use crate::headers;
use crate::requests::Requests;
use crate::response::{self, Body, Lines};
use crate::routes;

/// Headers with this prefix become gRPC metadata, named by the rest.
const METADATA_PREFIX: &str = "grpc-metadata-";
const TIMEOUT: &str = "grpc-timeout";
/// The header of W3C Trace Context. etcd's gateway does not forward it.
const TRACEPARENT: &str = "traceparent";

/// The gRPC services behind the gateway.
///
/// `method` is `/package.Service/Method`; `metadata` is the metadata of the gRPC call, for instance `authorization`.
pub trait Services {
    /// Calls a unary method with the encoded request. Dropping the future cancels the call.
    fn unary(
        &self,
        method: &'static str,
        metadata: HeaderMap,
        request: Bytes,
    ) -> impl Future<Output = Result<Message, RpcError>> + Send;

    /// Starts a call with one request and a stream of responses.
    fn server_stream(
        &self,
        method: &'static str,
        metadata: HeaderMap,
        request: Bytes,
    ) -> Result<Box<dyn Answers>, RpcError>;

    /// Starts a call with streams of requests and responses.
    fn bidi_stream(
        &self,
        method: &'static str,
        metadata: HeaderMap,
        requests: Requests,
    ) -> Result<Box<dyn Answers>, RpcError>;
}

/// An encoded response.
pub struct Message {
    /// All of it, unless there is a rest.
    pub first: Bytes,
    /// The pieces of a large response after the first one. Each has whole fields of the message.
    pub rest: Option<Pieces>,
}

/// Pieces of a response, made when they are taken.
pub type Pieces = futures_util::stream::BoxStream<'static, Result<Bytes, RpcError>>;

/// The responses of a streaming call. Dropping them cancels the call.
pub trait Answers: Send {
    /// The next encoded message. `None` ends the call with success, an error with its status.
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, RpcError>>>;
}

/// Limits for requests.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The largest size of an encoded request message.
    pub message_bytes_max: usize,
    /// The most JSON values in a request. Each takes far more memory than its text.
    pub values_max: usize,
}

impl Limits {
    /// Allows more values than a transaction within etcd's default limits can have.
    pub const fn new(message_bytes_max: usize) -> Self {
        Limits { message_bytes_max, values_max: 100_000 }
    }
}

/// Whether a path belongs to the gateway, even if it has no route.
pub fn serves(path: &str) -> bool {
    routes::is_below_prefix(path)
}

/// Responds to a request whose path [belongs to the gateway](serves).
pub async fn handle<B>(
    request: Request<B>,
    services: &(impl Services + Sync),
    limits: Limits,
) -> Response<Body>
where
    B: http_body::Body<Data: Buf + Send> + Unpin + Send + 'static,
{
    let (head, body) = request.into_parts();
    call(&head, body, services, limits).await.unwrap_or_else(|error| response::error(&error))
}

async fn call<B>(
    head: &Parts,
    body: B,
    services: &(impl Services + Sync),
    limits: Limits,
) -> Result<Response<Body>, RpcError>
where
    B: http_body::Body<Data: Buf + Send> + Unpin + Send + 'static,
{
    let not_found = || RpcError::other(Code::NotFound, "Not Found");
    let (path, method) = routes::find(head.uri.path()).ok_or_else(not_found)?;
    if head.method != Method::POST {
        return Err(RpcError::other(Code::Unimplemented, "Method Not Allowed"));
    }
    let deadline = deadline(&head.headers)?;
    let metadata = metadata(&head.headers);
    let requests = Requests::new(body, method, limits);
    if !method.is_server_streaming() {
        let call = async {
            let request = requests.only().await?;
            let Message { first, rest } = services.unary(path, metadata, request).await?;
            response::unary(method, Message { first: headers::shown(path, first), rest })
        };
        return with_deadline(deadline, call).await;
    }
    let responses = if method.is_client_streaming() {
        let requests = with_deadline(deadline, requests.begun()).await?;
        services.bidi_stream(path, metadata, requests)?
    } else {
        let request = with_deadline(deadline, requests.only()).await?;
        services.server_stream(path, metadata, request)?
    };
    let responses = headers::all_shown(path, responses);
    let lines = Lines::open(responses, method, deadline.map(sleep_until)).await;
    Ok(lines.map_or_else(|error| response::stream_error(&error), response::lines))
}

/// Awaits a call until its deadline, if it has one.
async fn with_deadline<T>(
    deadline: Option<Instant>,
    call: impl Future<Output = Result<T, RpcError>>,
) -> Result<T, RpcError> {
    let Some(deadline) = deadline else { return call.await };
    let outcome = tokio::time::timeout_at(deadline, call).await;
    outcome.unwrap_or(Err(RpcError::ContextDeadlineExceeded))
}

/// The metadata of the gRPC call: the token, the trace context, and headers with [`METADATA_PREFIX`].
fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let name = match name.as_str().strip_prefix(METADATA_PREFIX) {
            Some(name) => HeaderName::from_bytes(name.as_bytes()).ok(),
            None => (name == AUTHORIZATION || name == TRACEPARENT).then(|| name.clone()),
        };
        if let Some(name) = name {
            metadata.append(name, value.clone());
        }
    }
    metadata
}

/// The deadline by the header `grpc-timeout`, if it is set.
fn deadline(headers: &HeaderMap) -> Result<Option<Instant>, RpcError> {
    let Some(value) = headers.get(TIMEOUT) else { return Ok(None) };
    let timeout = value.to_str().ok().and_then(parse_timeout).ok_or_else(|| {
        let value = String::from_utf8_lossy(value.as_bytes());
        RpcError::other(Code::InvalidArgument, format!("invalid grpc-timeout: {value}"))
    })?;
    // A deadline beyond the range of `Instant` is no limit.
    Ok(Instant::now().checked_add(timeout))
}

/// Parses a timeout of gRPC: at most 8 digits and a letter for the unit.
fn parse_timeout(text: &str) -> Option<Duration> {
    let unit = text.chars().next_back()?;
    let digits = text.strip_suffix(unit)?;
    if digits.len() > 8 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let count: u64 = digits.parse().ok()?;
    match unit {
        'H' => Some(Duration::from_secs(count * 3600)),
        'M' => Some(Duration::from_secs(count * 60)),
        'S' => Some(Duration::from_secs(count)),
        'm' => Some(Duration::from_millis(count)),
        'u' => Some(Duration::from_micros(count)),
        'n' => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

#[cfg(test)]
pub(crate) mod tests;
