//! Recognizes the watches that were refused only because the token of their stream has expired.

use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::WatchResponse;

use super::Watcher;
use crate::Error;
use crate::identity::is_about_token;

/// Refused tokens in a row after which a watch counts as refused itself.
pub(super) const REFUSED_TOKENS_MAX: usize = 3;

impl Watcher {
    /// Whether a watch was refused for a token that the next stream will not have.
    pub(super) fn is_refused_token(&mut self, reply: &WatchResponse) -> bool {
        if !(reply.created && reply.canceled && self.client.has_login()) {
            self.refused_tokens = 0;
            return false;
        }
        // Servers write the error as gRPC's library for Go does.
        let reason = reply.cancel_reason.rsplit(" desc = ").next().unwrap_or_default();
        let is_refused = match RpcError::from_message(reason) {
            // Old releases of etcd report an expired token in this way.
            Some(RpcError::PermissionDenied) => self.is_stream_too_old_for(reply),
            error => error.is_some_and(|error| is_about_token(&Error::Rpc(error))),
        };
        self.refused_tokens = if is_refused { self.refused_tokens + 1 } else { 0 };
        is_refused && self.refused_tokens <= REFUSED_TOKENS_MAX
    }

    /// Whether the stream is at an old member, and began before the refused watch.
    pub(super) fn is_stream_too_old_for(&self, refusal: &WatchResponse) -> bool {
        self.watches.get(&refusal.watch_id).is_some_and(|watch| watch.has_old_token)
            && self.stream.as_ref().is_some_and(|(_, progress)| progress.is_unreliable())
    }
}
