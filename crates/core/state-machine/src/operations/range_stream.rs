//! `RangeStream`: a range response in chunks, at one revision.

use retcd_api::etcdserverpb::RangeRequest;

use super::pinned::Pinned;
use super::range::Query;
use super::scan::{Projection, Scan, ScanError, View, decode};
use crate::mvcc::KeyRange;
use crate::mvcc::kv;
use crate::outcome::{ReadError, Response};

/// Keys of the first chunk; later ones adapt to their size.
const FIRST_CHUNK: usize = 10;

/// One piece of a [`RangeStream`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// The body is a `RangeResponse` without its header. Only the last one holds count and more.
    pub response: Response,
    /// The header belongs to the last chunk only.
    pub is_last: bool,
}

/// The chunks of one streamed range. Writes after its start are invisible; a compaction above its revision ends it.
pub struct RangeStream {
    view: Pinned,
    request: RangeRequest,
    /// Main revision of all chunks.
    at: i64,
    /// The first key of the next chunk. `None` after the last one.
    next: Option<Vec<u8>>,
    chunk_bytes: usize,
    chunk_bytes_max: usize,
    chunk_keys: usize,
    /// Keys left until the request's limit.
    left: usize,
    sent: u64,
    /// Keys of the whole range.
    count: u64,
}

/// The keys of one chunk.
struct Piece {
    body: Vec<u8>,
    keys: usize,
    /// The first key of the next piece, if there are more keys.
    next: Option<Vec<u8>>,
}

impl RangeStream {
    pub(crate) fn new(
        view: Pinned,
        request: &RangeRequest,
        (chunk_bytes, chunk_bytes_max): (usize, usize),
        at: i64,
    ) -> Result<Self, ReadError> {
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        // Counted at once: while `at` is the newest revision the index knows the number.
        let range = KeyRange::new(&request.key, &request.range_end);
        let mut scan = Scan::new(range, at, Projection::Count).counting();
        view.scan(&mut scan).map_err(|error| view.read_error(at, error))?;
        let count = scan.count;
        Ok(RangeStream {
            view,
            at,
            next: Some(request.key.to_vec()),
            chunk_bytes,
            chunk_bytes_max,
            chunk_keys: FIRST_CHUNK,
            left: limit.unwrap_or(usize::MAX),
            sent: 0,
            count,
            request: request.clone(),
        })
    }

    fn chunk(&mut self, from: &[u8]) -> Result<Chunk, ScanError> {
        if self.request.count_only {
            return Ok(self.last_chunk(Vec::new()));
        }
        let piece = self.piece(from, self.chunk_keys.min(self.left))?;
        self.left -= piece.keys;
        self.sent += piece.keys as u64;
        self.adapt(piece.body.len());
        match piece.next {
            Some(next) if self.left > 0 => {
                self.next = Some(next);
                let response = Response { revision: self.view.current(), body: piece.body };
                Ok(Chunk { response, is_last: false })
            }
            _ => Ok(self.last_chunk(piece.body)),
        }
    }

    /// Reads up to `keys` keys, or fewer if these are large. Sorting by anything but the key applies within the piece
    /// only.
    fn piece(&self, from: &[u8], keys: usize) -> Result<Piece, ScanError> {
        let query = Query::new(&self.request);
        let mut scan = Scan::new(self.rest(from), self.at, query.projection())
            .limit(keys.saturating_add(1))
            .pausing_after(self.chunk_bytes_max);
        let mut is_done = false;
        while !is_done && scan.record_bytes() < self.chunk_bytes_max as u64 {
            is_done = self.view.scan_slice(&mut scan)?;
        }
        let is_more = !is_done || scan.items.len() > keys;
        scan.items.truncate(keys);
        let mut next = None;
        if is_more && let Some(last) = scan.fetch_last(&self.view)? {
            let mut key = decode(last)?.key.to_vec();
            key.push(0);
            next = Some(key);
        }
        query.sort(&mut scan, &self.view)?;
        let mut body = Vec::new();
        query.encode(&mut scan, &self.view, &mut body)?;
        Ok(Piece { body, keys: scan.items.len(), next })
    }

    fn rest<'a>(&'a self, from: &'a [u8]) -> KeyRange<'a> {
        KeyRange { start: from, ..KeyRange::new(&self.request.key, &self.request.range_end) }
    }

    fn last_chunk(&self, mut body: Vec<u8>) -> Chunk {
        let is_more = !self.request.count_only && self.sent < self.count;
        kv::put_int64(3, i64::from(is_more), &mut body);
        kv::put_int64(4, self.count.cast_signed(), &mut body);
        Chunk { response: Response { revision: self.view.current(), body }, is_last: true }
    }

    /// Doubles the keys per chunk when chunks are far smaller than `chunk_bytes`, and halves them when far larger.
    fn adapt(&mut self, bytes: usize) {
        if bytes < self.chunk_bytes / 2 {
            self.chunk_keys = self.chunk_keys.saturating_mul(2);
        } else if bytes > self.chunk_bytes.saturating_mul(2) {
            self.chunk_keys = (self.chunk_keys / 2).max(1);
        }
    }
}

impl Iterator for RangeStream {
    type Item = Result<Chunk, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        let from = self.next.take()?;
        Some(self.chunk(&from).map_err(|error| self.view.read_error(self.at, error)))
    }
}
