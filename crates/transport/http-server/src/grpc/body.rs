//! HTTP response bodies, for gRPC: messages, then the status as trailers.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::StreamExt;
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body::{Frame, SizeHint};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use retcd_api::error::RpcError;
use retcd_gateway::Pieces;

use super::framing::frame_prefix;

/// The parts of larger messages are sent one by one, which saves copying the second one.
const JOINED_BYTES_MAX: usize = 4096;

pub(super) const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
pub(super) const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");

/// The response messages of a streaming call. Polled only when the client can receive more.
pub trait MessageStream: Send {
    /// The next framed messages, cut anywhere. `None` ends the call with the status OK, an error with that of the error.
    ///
    /// After an error inside a message, the stream may be polled for the rest of that message. If
    /// the message stays incomplete, the client gets a reset instead of the status.
    fn poll_messages(&mut self, context: &mut Context<'_>)
    -> Poll<Option<Result<Bytes, RpcError>>>;

    /// Ready once an error is going to end the stream. Polled while earlier output waits for the
    /// client, which then has a limited time to read it.
    fn poll_ending(&mut self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Pending
    }
}

/// The body of a response.
pub enum Body {
    /// No body. A gRPC response has its status in the headers.
    Empty,
    /// A whole body of plain HTTP.
    Plain(Bytes),
    /// One gRPC message in up to two pieces (prefix and header, then the rest), then trailers.
    Message {
        head: Bytes,
        rest: Bytes,
    },
    /// The pieces of one large gRPC message, then trailers.
    Large(Pieces),
    /// The message is sent, the trailers are not.
    TrailersLeft,
    Stream(Box<dyn MessageStream>),
    /// A stream has failed, and its trailers are not sent yet.
    Failed(RpcError),
    /// One large response through the JSON gateway.
    Json(Box<retcd_gateway::Large>),
    /// The responses of a streaming call through the JSON gateway.
    Lines(Box<retcd_gateway::Lines>),
}

/// A message whose length was announced cannot be completed: HTTP/2 resets the stream, HTTP/1.1 closes the connection.
#[derive(Debug, thiserror::Error)]
#[error("a response could not be completed: {}", .0.message())]
pub struct Interrupted(RpcError);

impl From<retcd_gateway::Body> for Body {
    fn from(body: retcd_gateway::Body) -> Body {
        match body {
            retcd_gateway::Body::Whole(body) => Body::Plain(body),
            retcd_gateway::Body::Large(text) => Body::Json(text),
            retcd_gateway::Body::Lines(lines) => Body::Lines(lines),
        }
    }
}

impl Body {
    /// One message of a call, whose bytes come in two parts.
    pub fn message(head: &[u8], rest: Bytes) -> Self {
        let bytes = head.len() + rest.len();
        let is_joined = bytes <= JOINED_BYTES_MAX;
        let (joined, rest) = if is_joined { (rest, Bytes::new()) } else { (Bytes::new(), rest) };
        // Of the exact size: `Bytes` takes it over as it is.
        let first = [&frame_prefix(bytes)[..], head, &joined].concat();
        Body::Message { head: first.into(), rest }
    }

    /// The next messages of a streaming call, if it has any now. Its end stays in the body.
    pub(crate) fn take_messages(&mut self, context: &mut Context<'_>) -> Option<Bytes> {
        let Body::Stream(stream) = self else { return None };
        match stream.poll_messages(context) {
            Poll::Ready(Some(Ok(messages))) => return Some(messages),
            Poll::Ready(Some(Err(error))) => *self = Body::Failed(error),
            Poll::Ready(None) => *self = Body::TrailersLeft,
            Poll::Pending => {}
        }
        None
    }

    /// The stream of a streaming call, whose body is always one.
    pub fn into_stream(self) -> Box<dyn MessageStream> {
        let Body::Stream(stream) = self else {
            unreachable!("the body of a streaming call is a stream")
        };
        stream
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = Interrupted;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Interrupted>>> {
        let body = &mut *self;
        if let Some(messages) = body.take_messages(context) {
            return Poll::Ready(Some(Ok(Frame::data(messages))));
        }
        let frame = match body {
            Body::Empty => return Poll::Ready(None),
            Body::Plain(data) => {
                let data = std::mem::take(data);
                *body = Body::Empty;
                Frame::data(data)
            }
            Body::Message { head, rest } => {
                let data = std::mem::replace(head, std::mem::take(rest));
                if head.is_empty() {
                    *body = Body::TrailersLeft;
                }
                Frame::data(data)
            }
            Body::Large(pieces) => match ready!(pieces.poll_next_unpin(context)) {
                Some(Ok(piece)) => Frame::data(piece),
                Some(Err(error)) => {
                    *body = Body::Empty;
                    return Poll::Ready(Some(Err(Interrupted(error))));
                }
                None => {
                    *body = Body::Empty;
                    Frame::trailers(trailers(None))
                }
            },
            Body::TrailersLeft => {
                *body = Body::Empty;
                Frame::trailers(trailers(None))
            }
            Body::Stream(_) => return Poll::Pending,
            Body::Failed(error) => {
                let trailers = trailers(Some(error));
                *body = Body::Empty;
                Frame::trailers(trailers)
            }
            Body::Json(text) => match ready!(text.poll_next_unpin(context)) {
                Some(Ok(piece)) => Frame::data(piece),
                Some(Err(error)) => {
                    *body = Body::Empty;
                    return Poll::Ready(Some(Err(Interrupted(error))));
                }
                None => {
                    *body = Body::Empty;
                    return Poll::Ready(None);
                }
            },
            Body::Lines(lines) => match lines.poll_line(context) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Some(line)) => Frame::data(line),
                Poll::Ready(None) => {
                    *body = Body::Empty;
                    return Poll::Ready(None);
                }
            },
        };
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Body::Empty)
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Body::Empty => SizeHint::with_exact(0),
            Body::Plain(data) => SizeHint::with_exact(data.len() as u64),
            _ => SizeHint::default(),
        }
    }
}

/// The status of a call as trailers. `None` is OK.
pub(super) fn trailers(error: Option<&RpcError>) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(2);
    add_status(&mut trailers, error);
    trailers
}

pub fn add_status(headers: &mut HeaderMap, error: Option<&RpcError>) {
    match error {
        None => {
            headers.insert(GRPC_STATUS, HeaderValue::from_static("0"));
        }
        Some(error) => {
            headers.insert(GRPC_STATUS, HeaderValue::from(error.code() as u16));
            let text = percent_encode(error.message());
            headers.insert(
                GRPC_MESSAGE,
                HeaderValue::from_maybe_shared(text).expect("encoded text is visible ASCII"),
            );
        }
    }
}

/// `grpc-message` is percent-encoded: everything but visible ASCII and space, and the percent sign itself.
fn percent_encode(text: &str) -> Bytes {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    utf8_percent_encode(text, ESCAPED).to_string().into()
}

#[cfg(test)]
mod tests {
    use retcd_api::error::Code;

    use super::*;

    fn frames(mut body: Body) -> Vec<Frame<Bytes>> {
        let mut context = Context::from_waker(std::task::Waker::noop());
        let mut frames = Vec::new();
        while let Poll::Ready(Some(Ok(frame))) =
            http_body::Body::poll_frame(Pin::new(&mut body), &mut context)
        {
            frames.push(frame);
        }
        frames
    }

    #[test]
    fn a_message_is_followed_by_its_status() {
        let frames = frames(Body::Message { head: "head".into(), rest: "rest".into() });
        assert_eq!(frames[0].data_ref().unwrap(), "head");
        assert_eq!(frames[1].data_ref().unwrap(), "rest");
        assert_eq!(frames[2].trailers_ref().unwrap()[GRPC_STATUS], "0");
        assert_eq!(frames.len(), 3);
    }

    #[test]
    fn an_error_text_is_percent_encoded() {
        let trailers = trailers(Some(&RpcError::other(Code::Unknown, "100% naïve\n")));
        assert_eq!(trailers[GRPC_STATUS], "2");
        assert_eq!(trailers[GRPC_MESSAGE], "100%25 na%C3%AFve%0A");
    }
}
