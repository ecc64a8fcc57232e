//! [`Output`]: the bytes of a stream that its client has not read.
//!
//! Small responses are copied into the stream's own buffer. Large ones refer to [`SharedBytes`], so
//! an event takes its memory once, however many streams wait for it.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{Bytes, BytesMut};

/// Shorter parts of shared bytes are copied, since each reference becomes an HTTP/2 frame.
const REFERENCE_BYTES_MIN: usize = 4 << 10;

/// The total size of a hub's [`SharedBytes`].
#[derive(Debug, Default)]
pub(super) struct SharedMemory(Arc<AtomicUsize>);

impl SharedMemory {
    pub(super) fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Counts `bytes` until no stream refers to them.
    pub(super) fn share(&self, bytes: Bytes) -> Arc<SharedBytes> {
        self.0.fetch_add(bytes.len(), Ordering::Relaxed);
        Arc::new(SharedBytes { bytes, total: Arc::clone(&self.0) })
    }
}

#[derive(Debug)]
pub(super) struct SharedBytes {
    bytes: Bytes,
    total: Arc<AtomicUsize>,
}

impl Drop for SharedBytes {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes.len(), Ordering::Relaxed);
    }
}

#[derive(Debug, Default)]
pub(super) struct Output {
    /// The bytes before the tail, each with its source if it is shared. None is empty.
    pieces: VecDeque<(Bytes, Option<Arc<SharedBytes>>)>,
    pieces_bytes: usize,
    shared_bytes: usize,
    pub(super) tail: BytesMut,
}

impl Output {
    pub(super) fn len(&self) -> usize {
        self.pieces_bytes + self.tail.len()
    }

    /// The bytes that this stream does not share.
    pub(super) fn own_bytes(&self) -> usize {
        self.len() - self.shared_bytes
    }

    pub(super) fn push_shared(&mut self, source: &Arc<SharedBytes>, part: Range<usize>) {
        if part.len() < REFERENCE_BYTES_MIN {
            return self.tail.extend_from_slice(&source.bytes[part]);
        }
        self.pieces_bytes += self.tail.len() + part.len();
        self.shared_bytes += part.len();
        if !self.tail.is_empty() {
            self.pieces.push_back((self.tail.split().freeze(), None));
        }
        self.pieces.push_back((source.bytes.slice(part), Some(Arc::clone(source))));
    }

    /// Takes at most `max_bytes` of the first piece. The buffers go with the last bytes, so an idle
    /// stream holds no memory.
    pub(super) fn take(&mut self, max_bytes: usize) -> Bytes {
        let taken = if let Some((bytes, source)) = self.pieces.front_mut() {
            let taken = bytes.split_to(bytes.len().min(max_bytes));
            self.pieces_bytes -= taken.len();
            self.shared_bytes -= if source.is_some() { taken.len() } else { 0 };
            if bytes.is_empty() {
                self.pieces.pop_front();
            }
            taken
        } else if self.tail.len() > max_bytes {
            self.tail.split_to(max_bytes).freeze()
        } else {
            std::mem::take(&mut self.tail).freeze()
        };
        if self.len() == 0 {
            *self = Output::default();
        }
        taken
    }

    /// Copies a part of the output, as far as it exists.
    pub(super) fn peek(&self, Range { mut start, mut end }: Range<usize>) -> Vec<u8> {
        let mut copy = Vec::new();
        for piece in self.pieces.iter().map(|(bytes, _)| &bytes[..]).chain([&self.tail[..]]) {
            copy.extend_from_slice(&piece[start.min(piece.len())..end.min(piece.len())]);
            if end <= piece.len() {
                break;
            }
            (start, end) = (start.saturating_sub(piece.len()), end - piece.len());
        }
        copy
    }
}
