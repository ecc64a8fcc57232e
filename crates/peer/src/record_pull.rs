//! A record stream for a new member that the leader cannot dial, and that can use no member's file.
//!
//! The leader cannot post the stream, so the member pulls it piece by piece. Its permission is the
//! [`Pass`] in the [offer](super::database_offer) that it has read from Raft's stream.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use retcd_api::raftpb::Message;
use retcd_net::url::Url;
use retcd_routes::PeerRoute;

use super::callbacks::{Encoding, IncomingSnapshot};
use super::chunks::{Chunks, chunks};
use super::database_offer::RETRY_TIMEOUT;
use super::own_requests::{Caller, decoded, successful};
use super::shared::Shared;
use super::wire::own;

/// Opens the database for one peer, while the offer that holds it runs.
pub(crate) struct Pass {
    pub(crate) secret: String,
    /// The ID of the record stream.
    pub(crate) id: u64,
    /// When the peer last read a piece.
    pub(crate) last_read: Mutex<Option<Instant>>,
    /// The record stream, and the offset of its next piece.
    records: tokio::sync::Mutex<Option<(Chunks, u64)>>,
}

impl Pass {
    pub(crate) fn new() -> Arc<Self> {
        let (secret, id) = (retcd_tokens::random_letters(), retcd_tokens::random_id());
        Arc::new(Pass { secret, id, last_read: Mutex::default(), records: None.into() })
    }

    pub(crate) async fn open(&self, shared: &Shared, message: Message) -> io::Result<own::Opened> {
        let opened = shared.callbacks().snapshot_source.open(message, Encoding::Records).await?;
        *self.records.lock().await = Some((opened.chunks, 0));
        let snapshot = opened.message.snapshot.unwrap_or_default();
        Ok(own::Opened { id: self.id, bytes: opened.bytes, snapshot, ..Default::default() })
    }

    /// Returns the piece at `offset`, which is empty at the end. No piece can be read twice.
    pub(crate) async fn read(&self, offset: u64) -> io::Result<Bytes> {
        *self.last_read.lock() = Some(Instant::now());
        let mut records = self.records.lock().await;
        let Some((chunks, next)) = records.as_mut().filter(|(_, next)| *next == offset) else {
            return Err(io::Error::other("the record stream is at another offset"));
        };
        let piece = chunks.next().await?.unwrap_or_default();
        *next += piece.len() as u64;
        Ok(piece)
    }
}

/// Saves the record stream of the leader at `url`. Returns the snapshot message for Raft, and the
/// length of the stream.
pub(crate) async fn pull(
    shared: &Shared,
    url: &Url,
    offered: &Message,
) -> io::Result<(Message, u64)> {
    let caller = Caller::default();
    let open = own::Open { message: offered.clone(), as_records: true, ..Default::default() };
    let answer = caller.call(shared, (url, PeerRoute::DatabaseOpen), &open, RETRY_TIMEOUT).await;
    let own::Opened { id, bytes, snapshot, .. } =
        decoded(&answer.map_err(io::Error::other)?).map_err(io::Error::other)?;
    let message = Message { snapshot: Some(snapshot), context: Bytes::new(), ..offered.clone() };
    let (sender, chunks) = chunks();
    let incoming = IncomingSnapshot { message: message.clone(), bytes: Some(bytes), chunks };
    let forward = async {
        let mut read = own::Read { id, offset: 0, len: 0 };
        loop {
            let route = (url, PeerRoute::DatabaseRead);
            let answer = caller.call(shared, route, &read, RETRY_TIMEOUT).await;
            match answer.map_err(|error| error.to_string()).and_then(|it| successful(&it)) {
                Ok(piece) if piece.is_empty() => return sender.finish().await,
                Ok(piece) => {
                    read.offset += piece.len() as u64;
                    sender.send(piece).await?;
                }
                Err(error) => {
                    sender.fail(io::Error::other(error)).await;
                    return Ok(());
                }
            }
        }
    };
    // If the receiver has failed first, its result has the reason.
    let (_, saved) = tokio::join!(forward, shared.callbacks().snapshot_receiver.receive(incoming));
    saved.map(|()| (message, bytes))
}
