//! [`WatchThrottle`]: charges the events of a watch stream to the throughput limits of its user and its prefixes.
//!
//! Events over the limit stay in the hub, which treats the stream like that of a slow client: nothing is lost or reordered.

use std::task::{Context, Poll};

use prost::Message;
use retcd_api::etcdserverpb::WatchResponse;
use retcd_http_server::grpc::FRAME_PREFIX_BYTES;
use retcd_state_machine::watch::{Hub, StreamId};

use super::Services;
use crate::calls::metering::Throttle;

#[derive(Default)]
pub(super) struct WatchThrottle {
    /// This many bytes at the front of the stream's output may be sent. They end at a message boundary.
    admitted_bytes: usize,
    throttle: Throttle,
}

/// A `WatchResponse` without the content of its events.
#[derive(Message)]
struct Outline {
    #[prost(int64, tag = "2")]
    watch_id: i64,
    #[prost(message, repeated, tag = "11")]
    events: Vec<()>,
}

impl WatchThrottle {
    /// How many bytes of the output the caller may send now, at most `bytes_max`. Pending while all of it has to wait.
    pub(super) fn poll_admit(
        &mut self,
        context: &mut Context<'_>,
        services: &Services,
        (hub, stream): (&Hub, StreamId),
        author: &[u8],
        bytes_max: usize,
    ) -> Poll<usize> {
        let len = hub.output_len(stream);
        let peek = |start, bytes| hub.peek_output(stream, start..start + bytes);
        if !(services.reader.has_limits() && services.reader.limits().has_throughput()) {
            self.admitted_bytes = len;
        }
        while self.admitted_bytes < bytes_max.min(len)
            && let Some([_, length @ ..]) =
                peek(self.admitted_bytes, FRAME_PREFIX_BYTES).first_chunk::<FRAME_PREFIX_BYTES>()
        {
            let message = peek(
                self.admitted_bytes + FRAME_PREFIX_BYTES,
                u32::from_be_bytes(*length) as usize,
            );
            if let Some(key) = metered_key(hub, stream, &message)
                && self
                    .throttle
                    .poll_send(context, &services.calls, (author, &key), message.len())
                    .is_pending()
            {
                break;
            }
            self.admitted_bytes += FRAME_PREFIX_BYTES + message.len();
        }
        let bytes = self.admitted_bytes.min(bytes_max);
        if bytes == 0 && len > 0 { Poll::Pending } else { Poll::Ready(bytes) }
    }

    pub(super) fn count_sent(&mut self, bytes: usize) {
        self.admitted_bytes -= bytes;
    }
}

/// The first key of the watch that a response belongs to; `None` if it has no events.
fn metered_key(hub: &Hub, stream: StreamId, message: &[u8]) -> Option<Vec<u8>> {
    let outline = Outline::decode(message).ok().filter(|it| !it.events.is_empty())?;
    match hub.watched_ranges(stream, Some(outline.watch_id)).next() {
        Some((key, _)) => Some(key.to_vec()),
        // The watch is already cancelled: use the key of the last event.
        None => Some(WatchResponse::decode(message).ok()?.events.pop()?.kv?.key.to_vec()),
    }
}
