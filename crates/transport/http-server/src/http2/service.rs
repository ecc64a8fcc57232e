//! What a connection needs of the services behind it.

use std::pin::Pin;
use std::time::Duration;

use retcd_api::error::RpcError;

use super::hpack::Fields;
use super::request_body::RequestBody;
use crate::grpc::Body;
use crate::received_message::{OnlyMessage, ReceivedMessage};

/// A running call. It is polled by the task of its connection, and dropped when the client cancels it.
pub type Call = Pin<Box<dyn Future<Output = Response> + Send>>;

pub trait Service: Send + Unpin + 'static {
    /// What is kept of a request's header fields. Requests with the same fields have clones of it.
    type Head: Clone + Send + Unpin + 'static;

    /// Reads the fields of a request, which the protocol allows.
    fn head(&self, fields: &Fields) -> Self::Head;

    fn reading(&self, head: &Self::Head) -> Reading;

    /// How long the client waits for the end of the call.
    fn timeout(&self, head: &Self::Head) -> Option<Duration>;

    /// The only message of a call, if `body` is all of its request and needs no further look.
    fn whole_message(&self, body: &[u8]) -> Option<ReceivedMessage>;

    /// Collects the only message of a call that comes in pieces.
    fn collect_message(&self, head: &Self::Head) -> OnlyMessage;

    fn call(&self, head: &Self::Head, input: Input) -> Call;
}

/// How the body of a request is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reading {
    /// It is one gRPC message. The call begins when that is there.
    Message,
    /// The call begins at once, and reads the body itself.
    Stream,
}

pub enum Input {
    /// The message, or why there is none.
    Message(Result<ReceivedMessage, RpcError>),
    Stream(RequestBody),
}

pub enum Response {
    /// The messages of a gRPC call.
    Grpc(Body),
    /// The error of a gRPC call that has no messages.
    Failed(RpcError),
    Http(http::Response<Body>),
}
