//! Calls with encoded messages, for programs that pass them on, such as proxies: nothing is decoded on the way.
//!
//! Namespaces and the order of reads do not apply, since both need to look into the messages.

use std::task::{Context, Poll, ready};

use bytes::Bytes;

use crate::attempts::{AUTHENTICATE, Retry};
use crate::connection::http2::{Call, Encoded, Reading};
use crate::lease::calls::{LEASE_GRANT, LEASE_REVOKE};
use crate::lock::OBSERVE;
use crate::{Client, Error};

/// The repeatable methods that go through Raft.
const PROPOSALS: [&str; 3] = [AUTHENTICATE, LEASE_GRANT, LEASE_REVOKE];

#[doc(hidden)]
impl Client {
    /// Calls a method with one request and one answer, both encoded. `path` is `/package.Service/Method`.
    ///
    /// `is_repeatable` says that the call may be sent again when its answer is lost, as only a read may.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// let status = client.call_encoded("/etcdserverpb.Maintenance/Status", &[], true).await?;
    /// println!("{} bytes", status.len());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn call_encoded(
        &self,
        path: &'static str,
        request: &[u8],
        is_repeatable: bool,
    ) -> Result<Bytes, Error> {
        let retry = match path.strip_prefix("/etcdserverpb.KV/") {
            _ if is_repeatable && PROPOSALS.contains(&path) => Retry::Proposal,
            _ if is_repeatable => Retry::Repeatable,
            Some("Put" | "DeleteRange" | "Txn") => Retry::Write,
            Some(_) | None => Retry::Once,
        };
        self.exchange(retry, path, &Encoded(request)).await
    }

    /// Calls a method with one request and a stream of answers. Returns once the server has begun to answer.
    pub async fn stream_encoded(
        &self,
        path: &'static str,
        request: &[u8],
    ) -> Result<EncodedStream, Error> {
        let message = &Encoded(request);
        // An observer at a member that is cut off would stay silent.
        let retry = if path == OBSERVE { Retry::Watch } else { Retry::Repeatable };
        let call = self.begin(retry, path, message, self.timeout, Reading::Pieces);
        Ok(EncodedStream(Some(call.await?)))
    }
}

/// The answers of a call, as they arrive: each message in gRPC's frame, cut anywhere.
#[derive(Debug)]
pub struct EncodedStream(Option<Call>);

impl EncodedStream {
    /// What has arrived; `None` after all of it.
    ///
    /// # Errors
    /// The status of a call that has failed, or [`Error::ConnectionLost`].
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Error>>> {
        let Some(call) = &mut self.0 else { return Poll::Ready(None) };
        let piece = ready!(call.poll_message(context)).map_err(Error::from).transpose();
        if !matches!(piece, Some(Ok(_))) {
            self.0 = None;
        }
        Poll::Ready(piece)
    }
}
