//! A record stream for a new member that the leader cannot dial, and that can use no member's file.
//!
//! The leader cannot post the stream, so the member pulls it piece by piece. Its permission is the
//! [`Pass`] in the [offer](super::database_offer) that it has read from Raft's stream.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use retcd_api::raftpb::Message;
use retcd_net::url::Url;
use retcd_routes::PeerRoute;
use tokio::sync::Mutex;

use super::callbacks::{Encoding, IncomingSnapshot, OutgoingSnapshot};
use super::chunks::{Chunks, chunks};
use super::database_offer::RETRY_TIMEOUT;
use super::own_requests::{Caller, decoded, successful};
use super::shared::Shared;
use super::wire::own;

/// The leader reads its whole database to measure the stream, before it responds.
const OPEN_TIMEOUT: Duration = Duration::from_mins(10);

/// Opens the database for one peer, while the offer that holds it runs.
pub(crate) struct Pass {
    pub(crate) secret: String,
    /// The ID of the record stream.
    pub(crate) id: u64,
    /// Locked while a request of the peer runs.
    records: Mutex<Option<Records>>,
}

struct Records {
    chunks: Chunks,
    /// The last piece and its offset, since a request may arrive twice.
    last: (u64, Bytes),
    used: Instant,
}

impl Pass {
    pub(crate) fn new() -> Arc<Self> {
        let (secret, id) = (retcd_tokens::random_letters(), retcd_tokens::random_id());
        Arc::new(Pass { secret, id, records: Mutex::default() })
    }

    /// When the peer has last used the record stream.
    pub(crate) fn last_use(&self) -> Option<Instant> {
        self.records
            .try_lock()
            .map_or_else(|_| Some(Instant::now()), |it| it.as_ref().map(|it| it.used))
    }

    pub(crate) async fn open(&self, shared: &Shared, message: Message) -> io::Result<own::Opened> {
        let mut records = self.records.lock().await;
        let OutgoingSnapshot { message, bytes, chunks } =
            shared.callbacks().snapshot_source.open(message, Encoding::Records).await?;
        *records = Some(Records { chunks, last: (0, Bytes::new()), used: Instant::now() });
        let snapshot = message.snapshot.unwrap_or_default();
        Ok(own::Opened { id: self.id, bytes, snapshot, ..Default::default() })
    }

    /// Returns the piece at `offset`, which is empty at the end.
    pub(crate) async fn read(&self, offset: u64) -> io::Result<Bytes> {
        let mut records = self.records.lock().await;
        let Records { chunks, last, used } = records.as_mut().ok_or(io::ErrorKind::NotFound)?;
        if offset == last.0 + last.1.len() as u64 {
            *last = (offset, chunks.next().await?.unwrap_or_default());
        } else if offset != last.0 {
            return Err(io::Error::other("the record stream is at another offset"));
        }
        *used = Instant::now();
        Ok(last.1.clone())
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
    let answer = caller.call(shared, (url, PeerRoute::DatabaseOpen), &open, OPEN_TIMEOUT).await;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_last_piece_can_be_read_again() {
        let (pass, (sender, chunks)) = (Pass::new(), chunks());
        let records = Records { chunks, last: (0, Bytes::new()), used: Instant::now() };
        *pass.records.lock().await = Some(records);
        tokio::spawn(async move {
            sender.send("ab".into()).await?;
            sender.send("c".into()).await?;
            sender.finish().await
        });
        for (offset, piece) in [(0, "ab"), (0, "ab"), (2, "c"), (2, "c"), (3, ""), (3, "")] {
            assert_eq!(pass.read(offset).await.unwrap(), piece);
        }
        assert!(pass.read(0).await.is_err());
    }
}
