//! Chunks: the queue for the pieces of a database between a connection and a file.
//!
//! The queue is bounded and has an explicit end: if the sender is dropped before it (its task was cancelled, its thread
//! ended), the receiver gets an error, never a truncated database that looks complete.

use std::io;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::sync::mpsc;

/// The queue's capacity: enough to keep both sides busy.
const CHUNKS_MAX: usize = 4;

enum Piece {
    Data(Bytes),
    Broken(io::Error),
    End,
}

/// A queue for one database.
pub fn chunks() -> (ChunkSender, Chunks) {
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    (ChunkSender(sender), Chunks { receiver, is_over: false })
}

/// The receiver was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the receiver of the database has gone")]
pub struct Closed;

impl From<Closed> for io::Error {
    fn from(closed: Closed) -> Self {
        io::Error::new(io::ErrorKind::BrokenPipe, closed)
    }
}

/// The sending end. Dropped before [`finish`](Self::finish), it gives the receiver an error.
pub struct ChunkSender(mpsc::Sender<Piece>);

impl ChunkSender {
    /// Sends a piece, and waits if the queue is full.
    pub async fn send(&self, data: Bytes) -> Result<(), Closed> {
        self.push(Piece::Data(data)).await
    }

    /// Marks the database as complete.
    pub async fn finish(self) -> Result<(), Closed> {
        self.push(Piece::End).await
    }

    /// Aborts the transfer: the receiver gets `error`.
    pub async fn fail(self, error: io::Error) {
        let _ = self.push(Piece::Broken(error)).await;
    }

    async fn push(&self, piece: Piece) -> Result<(), Closed> {
        self.0.send(piece).await.map_err(|_| Closed)
    }

    /// As [`send`](Self::send), for threads outside of the runtime.
    pub fn blocking_send(&self, data: Bytes) -> Result<(), Closed> {
        self.0.blocking_send(Piece::Data(data)).map_err(|_| Closed)
    }

    /// As [`finish`](Self::finish), for threads outside of the runtime.
    pub fn blocking_finish(self) -> Result<(), Closed> {
        self.0.blocking_send(Piece::End).map_err(|_| Closed)
    }

    /// As [`fail`](Self::fail), for threads outside of the runtime.
    pub fn blocking_fail(self, error: io::Error) {
        let _ = self.0.blocking_send(Piece::Broken(error));
    }
}

/// The reading end.
pub struct Chunks {
    receiver: mpsc::Receiver<Piece>,
    is_over: bool,
}

impl Chunks {
    /// The next piece; `None` when the database is complete.
    ///
    /// # Errors
    /// The sender failed or was dropped. No more pieces follow.
    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        std::future::poll_fn(|context| self.poll_next(context)).await
    }

    /// As [`poll_next`](Self::poll_next), for threads outside of the runtime.
    pub fn blocking_next(&mut self) -> io::Result<Option<Bytes>> {
        if self.is_over {
            return Ok(None);
        }
        let piece = self.receiver.blocking_recv();
        self.read(piece)
    }

    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        if self.is_over {
            return Poll::Ready(Ok(None));
        }
        self.receiver.poll_recv(context).map(|piece| self.read(piece))
    }

    fn read(&mut self, piece: Option<Piece>) -> io::Result<Option<Bytes>> {
        self.is_over = !matches!(piece, Some(Piece::Data(_)));
        match piece {
            Some(Piece::Data(data)) => Ok(Some(data)),
            Some(Piece::End) => Ok(None),
            Some(Piece::Broken(error)) => Err(error),
            None => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the database breaks off")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_is_complete_only_after_finish() {
        let (sender, mut chunks) = chunks();
        sender.blocking_send("a".into()).unwrap();
        sender.blocking_finish().unwrap();
        assert_eq!(chunks.blocking_next().unwrap(), Some("a".into()));
        assert_eq!(chunks.blocking_next().unwrap(), None);
        assert_eq!(chunks.blocking_next().unwrap(), None);
    }

    #[test]
    fn a_dropped_sender_breaks_the_database() {
        let (sender, mut chunks) = chunks();
        sender.blocking_send("a".into()).unwrap();
        drop(sender);
        assert_eq!(chunks.blocking_next().unwrap(), Some("a".into()));
        assert_eq!(chunks.blocking_next().unwrap_err().kind(), io::ErrorKind::UnexpectedEof);

        let (sender, mut chunks) = self::chunks();
        sender.blocking_fail(io::Error::other("no disk"));
        assert_eq!(chunks.blocking_next().unwrap_err().to_string(), "no disk");
    }

    #[test]
    fn a_dropped_receiver_fails_the_sender() {
        let (sender, chunks) = chunks();
        drop(chunks);
        assert_eq!(sender.blocking_send("a".into()), Err(Closed));
    }
}
