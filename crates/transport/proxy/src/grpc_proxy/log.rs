//! Log of all requests and answers: `--experimental-enable-grpc-logging`.

use std::net::SocketAddr;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use retcd_api::error::RpcError;
use retcd_api::json::Method;
use retcd_http_server::grpc::{MessageReader, MessageStream};
use retcd_ports::calls::{MessageSource, Requests};
use retcd_routes::Rpc;

/// `remote`: the client's address, where it is known.
pub(super) fn request(rpc: Rpc, remote: Option<SocketAddr>, message: &Bytes) {
    let content = content(rpc, message, true);
    tracing::info!(
        "grpc.request.content" = content,
        "grpc.service" = rpc.service(),
        "grpc.method" = rpc.method(),
        "peer.address" = address(remote),
        "received payload logged as grpc.request.content field"
    );
}

pub(super) fn answer(rpc: Rpc, remote: Option<SocketAddr>, answer: &Result<Bytes, RpcError>) {
    let (error, content) = match answer {
        Ok(message) => (None, content(rpc, message, false)),
        Err(error) => (Some(error.to_string()), String::new()),
    };
    tracing::info!(
        "grpc.response.error" = error,
        "grpc.response.content" = content,
        "grpc.service" = rpc.service(),
        "grpc.method" = rpc.method(),
        "peer.address" = address(remote),
        "returned response payload logged as grpc.response.content field"
    );
}

fn address(remote: Option<SocketAddr>) -> Option<String> {
    remote.map(|remote| remote.to_string())
}

/// A message as JSON. Requests with passwords, and answers with tokens, are left out.
fn content(rpc: Rpc, message: &Bytes, is_request: bool) -> String {
    if matches!(rpc, Rpc::Authenticate | Rpc::UserAdd | Rpc::UserChangePassword) {
        return String::new();
    }
    let method = Method::from_path(rpc.path()).expect("every call has a method of the API");
    method.describe(message, is_request).unwrap_or_else(|error| error.to_string())
}

/// Logs the requests of a stream.
pub(super) fn requests(rpc: Rpc, requests: Requests) -> Requests {
    Requests::Gateway(Box::new(LoggedRequests { rpc, requests }))
}

struct LoggedRequests {
    rpc: Rpc,
    requests: Requests,
}

impl MessageSource for LoggedRequests {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, RpcError>>> {
        let next = ready!(self.requests.poll_next(context));
        if let Some(Ok(message)) = &next {
            request(self.rpc, None, message);
        }
        Poll::Ready(next)
    }
}

/// Logs the answers of a stream.
pub(super) fn answers(rpc: Rpc, stream: Box<dyn MessageStream>) -> Box<dyn MessageStream> {
    Box::new(LoggedAnswers { rpc, stream, reader: MessageReader::new(usize::MAX, false) })
}

struct LoggedAnswers {
    rpc: Rpc,
    stream: Box<dyn MessageStream>,
    reader: MessageReader,
}

impl MessageStream for LoggedAnswers {
    fn poll_messages(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        let next = ready!(self.stream.poll_messages(context));
        match &next {
            Some(Ok(frames)) => {
                self.reader.push(frames.clone());
                while let Ok(Some(message)) = self.reader.next_message() {
                    answer(self.rpc, None, &Ok(message));
                }
            }
            Some(Err(error)) => answer(self.rpc, None, &Err(error.clone())),
            None => {}
        }
        Poll::Ready(next)
    }

    fn poll_ending(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_ending(context)
    }
}
