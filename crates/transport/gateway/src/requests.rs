//! Reads the requests of a call from the HTTP body.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use http_body::Body;
use retcd_api::error::{Code, RpcError};
use retcd_api::json::Method;

use crate::call::Limits;
use crate::json_splitter::JsonSplitter;

/// The most bytes of JSON for one byte of a message: base64 encodes three bytes as four characters, each of which may
/// be written as an escape sequence of six.
const JSON_BYTES_PER_MESSAGE_BYTE: usize = 8;
/// The additional bytes of JSON for names and structure.
const JSON_OVERHEAD_BYTES: usize = 64 << 10;

/// The JSON values in an HTTP body, as encoded request messages.
pub struct Requests {
    /// Read already, but not taken yet.
    first: Option<Bytes>,
    body: Box<dyn Chunks>,
    is_ended: bool,
    splitter: JsonSplitter,
    method: &'static Method,
    limits: Limits,
}

/// The data of an HTTP body, independent of its type.
trait Chunks: Send {
    /// `None` at the end, an error when the client has disconnected.
    fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, ()>>>;
}

impl<B: Body<Data: Send> + Unpin + Send> Chunks for B {
    fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, ()>>> {
        loop {
            let Some(frame) = ready!(Pin::new(&mut *self).poll_frame(context)) else {
                return Poll::Ready(None);
            };
            let Ok(frame) = frame else { return Poll::Ready(Some(Err(()))) };
            // Trailers are ignored.
            if let Ok(mut data) = frame.into_data() {
                return Poll::Ready(Some(Ok(data.copy_to_bytes(data.remaining()))));
            }
        }
    }
}

impl Requests {
    pub(crate) fn new<B>(body: B, method: &'static Method, limits: Limits) -> Self
    where
        B: Body<Data: Send> + Unpin + Send + 'static,
    {
        Requests {
            first: None,
            body: Box::new(body),
            is_ended: false,
            splitter: JsonSplitter::default(),
            method,
            limits,
        }
    }

    /// The next encoded request, or `None` after the last one.
    ///
    /// Must not be called after an error.
    pub fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(first)));
        }
        loop {
            if let Some(json) = self.splitter.next() {
                return Poll::Ready(Some(self.encode(&json)));
            }
            if self.is_ended {
                return Poll::Ready(None);
            }
            if self.splitter.len() > json_bytes_max(self.limits) {
                return Poll::Ready(Some(Err(self.too_large(self.splitter.len()))));
            }
            match ready!(self.body.poll_chunk(context)) {
                Some(Ok(chunk)) => self.splitter.push(&chunk),
                Some(Err(())) => return Poll::Ready(Some(Err(RpcError::ContextCanceled))),
                None => {
                    self.is_ended = true;
                    let last = self.splitter.finish().map_err(|_| invalid("unexpected EOF"));
                    return Poll::Ready(last.transpose().map(|json| self.encode(&json?)));
                }
            }
        }
    }

    /// The request of a call that has only one. An empty body is an empty message. Text after the first value is
    /// ignored.
    pub(crate) async fn only(mut self) -> Result<Bytes, RpcError> {
        let request = std::future::poll_fn(|context| self.poll_next(context)).await;
        request.unwrap_or_else(|| Ok(Bytes::new()))
    }

    /// Waits for the first of several requests. If that is invalid, there is no call to begin.
    pub(crate) async fn begun(mut self) -> Result<Self, RpcError> {
        self.first = std::future::poll_fn(|context| self.poll_next(context)).await.transpose()?;
        Ok(self)
    }

    fn encode(&self, json: &[u8]) -> Result<Bytes, RpcError> {
        let Limits { values_max, .. } = self.limits;
        let begins_value = |byte: &&u8| matches!(byte, b'{' | b'[' | b',');
        if json.len() > values_max && json.iter().filter(begins_value).count() > values_max {
            let text =
                format!("etcdserver: the memory allows {values_max} JSON values in a request");
            return Err(RpcError::other(Code::ResourceExhausted, text));
        }
        let message = self.method.request(json).map_err(|error| invalid(error.to_string()))?;
        if message.len() > self.limits.message_bytes_max {
            return Err(self.too_large(message.len()));
        }
        Ok(message.into())
    }

    /// The error of the gRPC transport, which checks this limit in etcd.
    fn too_large(&self, bytes: usize) -> RpcError {
        let max = self.limits.message_bytes_max;
        RpcError::other(
            Code::ResourceExhausted,
            format!("grpc: received message larger than max ({bytes} vs. {max})"),
        )
    }
}

/// The largest size of the JSON of a request.
pub(crate) fn json_bytes_max(limits: Limits) -> usize {
    let Limits { message_bytes_max, .. } = limits;
    message_bytes_max
        .saturating_mul(JSON_BYTES_PER_MESSAGE_BYTE)
        .saturating_add(JSON_OVERHEAD_BYTES)
}

fn invalid(text: impl Into<std::borrow::Cow<'static, str>>) -> RpcError {
    RpcError::other(Code::InvalidArgument, text)
}
