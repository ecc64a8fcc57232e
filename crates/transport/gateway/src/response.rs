//! HTTP responses: a JSON object, lines of JSON objects, or an error with its HTTP status.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use retcd_api::error::{Code, RpcError};
use retcd_api::json::{Method, ResponsePieces};
use tokio::time::Sleep;

use crate::call::{Answers, Message, Pieces};

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// The body of a response.
pub enum Body {
    Whole(Bytes),
    /// One JSON object, written while the client takes it.
    Large(Box<Large>),
    Lines(Box<Lines>),
}

/// A large response to a unary call.
pub struct Large {
    json: Option<ResponsePieces>,
    first: Option<Bytes>,
    rest: Pieces,
}

impl Large {
    fn push(&mut self, fields: &[u8]) -> Result<Bytes, RpcError> {
        let mut text = Vec::with_capacity(fields.len() * 2);
        if let Some(json) = &mut self.json {
            json.push(fields, &mut text).map_err(|error| invalid_response(&error))?;
        }
        Ok(text.into())
    }
}

/// The text in pieces. After an error it cannot be completed.
impl Stream for Large {
    type Item = Result<Bytes, RpcError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(self.push(&first)));
        }
        if self.json.is_none() {
            return Poll::Ready(None);
        }
        Poll::Ready(match ready!(self.rest.poll_next_unpin(context)) {
            Some(fields) => Some(fields.and_then(|fields| self.push(&fields))),
            None => self.json.take().map(|json| {
                let mut text = Vec::new();
                json.finish(&mut text);
                Ok(text.into())
            }),
        })
    }
}

/// The responses of a streaming call, each as a line of JSON.
pub struct Lines {
    responses: Box<dyn Answers>,
    method: &'static Method,
    deadline: Option<Pin<Box<Sleep>>>,
    /// The first line, which was read before the HTTP status was sent.
    first: Option<Bytes>,
    is_over: bool,
}

impl Lines {
    /// Waits for the first response. An error in its place is returned, so that it decides the HTTP status.
    pub(crate) async fn open(
        responses: Box<dyn Answers>,
        method: &'static Method,
        deadline: Option<Sleep>,
    ) -> Result<Self, RpcError> {
        let deadline = deadline.map(Box::pin);
        let mut lines = Lines { responses, method, deadline, first: None, is_over: false };
        let first = std::future::poll_fn(|context| lines.poll_response(context)).await;
        lines.is_over = first.is_none();
        lines.first = first.transpose()?;
        Ok(lines)
    }

    /// The next line with its newline, which must be sent without delay. `None` ends the body.
    pub fn poll_line(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(first));
        }
        if self.is_over {
            return Poll::Ready(None);
        }
        let line = ready!(self.poll_response(context));
        self.is_over = !matches!(line, Some(Ok(_)));
        Poll::Ready(line.map(|line| line.unwrap_or_else(|error| error_line(&error))))
    }

    fn poll_response(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        if let Some(deadline) = &mut self.deadline
            && deadline.as_mut().poll(context).is_ready()
        {
            return Poll::Ready(Some(Err(RpcError::ContextDeadlineExceeded)));
        }
        let response = ready!(self.responses.poll_next(context));
        Poll::Ready(response.map(|message| result_line(self.method, &message?)))
    }
}

fn result_line(method: &Method, message: &[u8]) -> Result<Bytes, RpcError> {
    let mut line = br#"{"result":"#.to_vec();
    method.response(message, &mut line).map_err(|error| invalid_response(&error))?;
    line.extend_from_slice(b"}\n");
    Ok(line.into())
}

fn error_line(error: &RpcError) -> Bytes {
    let status =
        serde_json::json!({ "error": { "code": error.code() as u8, "message": error.message() } });
    format!("{status}\n").into()
}

/// The response to a unary call.
pub(crate) fn unary(
    method: &'static Method,
    Message { first, rest }: Message,
) -> Result<Response<Body>, RpcError> {
    if let Some(rest) = rest {
        let json = Some(method.response_in_pieces());
        let large = Large { json, first: Some(first), rest };
        return Ok(respond(StatusCode::OK, Body::Large(Box::new(large))));
    }
    let mut json = Vec::with_capacity(first.len() * 2);
    method.response(&first, &mut json).map_err(|error| invalid_response(&error))?;
    Ok(respond(StatusCode::OK, Body::Whole(json.into())))
}

/// The error for a message of the server that cannot be decoded.
fn invalid_response(error: &retcd_api::json::Error) -> RpcError {
    RpcError::other(Code::Internal, format!("the answer cannot be read: {error}"))
}

pub(crate) fn lines(lines: Lines) -> Response<Body> {
    respond(StatusCode::OK, Body::Lines(Box::new(lines)))
}

fn respond(status: StatusCode, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    // The only gRPC metadata in all responses of etcd.
    response
        .headers_mut()
        .insert("grpc-metadata-content-type", HeaderValue::from_static("application/grpc"));
    response
}

/// The message is there twice: clients of etcd 3.5 and earlier read `error`, later ones `message`.
pub(crate) fn error(error: &RpcError) -> Response<Body> {
    let body = serde_json::json!({
        "error": error.message(),
        "code": error.code() as u8,
        "message": error.message(),
    });
    failed(error, body.to_string().into())
}

/// The response to a streaming call that fails before its first response. Its text is that of a later failure.
pub(crate) fn stream_error(error: &RpcError) -> Response<Body> {
    failed(error, error_line(error))
}

fn failed(error: &RpcError, body: Bytes) -> Response<Body> {
    let mut response = Response::new(Body::Whole(body));
    *response.status_mut() = http_status(error.code());
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    response
}

/// The HTTP status for a gRPC code.
fn http_status(code: Code) -> StatusCode {
    let status = match code {
        Code::Ok => 200,
        // nginx's "client closed request". HTTP has no status for this.
        Code::Canceled => 499,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
        Code::Unauthenticated => 401,
        Code::PermissionDenied => 403,
        Code::NotFound => 404,
        Code::AlreadyExists | Code::Aborted => 409,
        Code::ResourceExhausted => 429,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::DeadlineExceeded => 504,
    };
    StatusCode::from_u16(status).expect("these are valid status codes")
}
