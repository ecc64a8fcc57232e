//! Pass-through of server-streaming calls, such as `Snapshot`, `RangeStream` and `Observe`.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use retcd_api::error::RpcError;
use retcd_client::{Client, EncodedStream, Error};
use retcd_http_server::grpc::MessageStream;
use retcd_routes::Rpc;

use super::errors;

pub(super) enum Forwarded {
    Opening(Pin<Box<dyn Future<Output = Result<EncodedStream, Error>> + Send>>),
    Open(EncodedStream),
}

impl Forwarded {
    pub(super) fn new(client: Client, rpc: Rpc, message: Bytes) -> Self {
        let open = async move { client.stream_encoded(rpc.path(), &message).await };
        Forwarded::Opening(Box::pin(open))
    }
}

impl MessageStream for Forwarded {
    fn poll_messages(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        loop {
            match self {
                Forwarded::Opening(opening) => match ready!(opening.as_mut().poll(context)) {
                    Ok(stream) => *self = Forwarded::Open(stream),
                    Err(error) => return Poll::Ready(Some(Err(errors::rpc(error)))),
                },
                Forwarded::Open(stream) => {
                    let next = ready!(stream.poll_next(context));
                    return Poll::Ready(next.map(|next| next.map_err(errors::rpc)));
                }
            }
        }
    }
}
