//! Large answers, encoded piece by piece while the client takes them.
//!
//! gRPC announces the length of a message before its first byte. The index knows the size of every version, so a walk
//! over the index alone gives the length; the records are read when the client has room for them, from memory or disk.
//! What an answer holds meanwhile is one piece, whatever its size.
//!
//! ```text
//!  answer of a transaction   first part │ Rest: records … end │ bytes │ Rest: records … end
//!                            built       └ made by Pieces::next, one after the other
//! ```
//!
//! All pieces belong to one revision. A compaction above it is accepted at once, but deletes nothing while the answer is
//! under way ([`Hold`]). The storage thread limits how long that may last.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::pinned::Pinned;
use super::range::Query;
use super::rest::{KeysFrom, Records, Rest};
use super::scan::{Item, Scan, ScanError, View};
use crate::backend::{Encoded, Failure};
use crate::mvcc::index::Version;
use crate::mvcc::kv;
use crate::outcome::ReadError;
use crate::store::SLICE;

/// Records from this size on are shared with the store, smaller ones copied.
const SHARED_BYTES: usize = 4 << 10;

/// The answer to a read.
#[derive(Debug)]
pub struct Answer {
    /// `header.revision` of the response.
    pub revision: i64,
    /// The encoded message without field 1, the header; or its first part, if there is a rest.
    pub body: Vec<u8>,
    pub rest: Option<Pieces>,
}

/// An answer, or what follows its first part.
#[derive(Debug, Default)]
pub(crate) struct Parts {
    parts: VecDeque<Part>,
    bytes: u64,
}

#[derive(Debug)]
enum Part {
    Bytes(Vec<u8>),
    Rest(Rest),
}

impl Parts {
    /// Appends what `fill` writes.
    pub(super) fn write(&mut self, fill: impl FnOnce(&mut Vec<u8>)) {
        if !matches!(self.parts.back(), Some(Part::Bytes(_))) {
            self.parts.push_back(Part::Bytes(Vec::new()));
        }
        if let Some(Part::Bytes(bytes)) = self.parts.back_mut() {
            let before = bytes.len();
            fill(bytes);
            self.bytes += (bytes.len() - before) as u64;
        }
    }

    pub(super) fn append(&mut self, other: Parts) {
        for part in other.parts {
            match part {
                Part::Bytes(mut bytes) => self.write(|out| out.append(&mut bytes)),
                Part::Rest(rest) => self.push_rest(rest),
            }
        }
    }

    /// Takes the bytes that it begins with.
    pub(super) fn take_first(&mut self) -> Vec<u8> {
        match self.parts.pop_front() {
            Some(Part::Bytes(bytes)) => {
                self.bytes -= bytes.len() as u64;
                bytes
            }
            Some(rest @ Part::Rest(_)) => {
                self.parts.push_front(rest);
                Vec::new()
            }
            None => Vec::new(),
        }
    }

    pub(super) fn len(&self) -> u64 {
        self.bytes
    }

    pub(super) fn push_rest(&mut self, rest: Rest) {
        self.bytes += rest.len();
        self.parts.push_back(Part::Rest(rest));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }
}

impl From<Rest> for Parts {
    fn from(rest: Rest) -> Self {
        let mut parts = Parts::default();
        parts.push_rest(rest);
        parts
    }
}

/// The pieces of an answer after its first part.
pub struct Pieces {
    view: Pinned,
    parts: VecDeque<Part>,
    bytes: u64,
}

impl std::fmt::Debug for Pieces {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pieces").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl Pieces {
    /// `view` holds the revisions of all parts.
    pub(crate) fn new(view: Pinned, Parts { parts, bytes }: Parts) -> Self {
        Pieces { view, parts, bytes }
    }

    /// Bytes that are still to come.
    pub fn remaining(&self) -> u64 {
        self.bytes
    }

    /// By how much a piece may exceed its intended size, because it has whole records.
    pub fn record_bytes_max(&self) -> u64 {
        let rests = self.parts.iter().filter_map(|part| match part {
            Part::Rest(rest) => Some(rest.record_bytes_max),
            Part::Bytes(_) => None,
        });
        rests.max().unwrap_or(0)
    }

    /// The fields behind the records of a range, as long as these are under way.
    pub fn last_fields(&self) -> &[u8] {
        match self.parts.back() {
            Some(Part::Rest(rest)) => &rest.end,
            Some(Part::Bytes(_)) | None => &[],
        }
    }

    /// Appends the next piece to `out`: whole fields of the message, if it is that of a range. Returns whether there
    /// was one.
    ///
    /// # Errors
    /// The answer cannot be completed: a compaction had to go on, or the whole state was replaced.
    pub fn next(&mut self, out: &mut VecDeque<Bytes>) -> Result<bool, ReadError> {
        let Some(part) = self.parts.front_mut() else { return Ok(false) };
        let before = out.len();
        let is_done = match part {
            Part::Bytes(bytes) => {
                out.push_back(std::mem::take(bytes).into());
                true
            }
            Part::Rest(rest) => {
                let is_done = rest
                    .next(&self.view, out)
                    .map_err(|error| self.view.read_error(self.view.held_at(), error))?;
                if is_done && !rest.end.is_empty() {
                    out.push_back(std::mem::take(&mut rest.end).into());
                }
                is_done
            }
        };
        if is_done {
            self.parts.pop_front();
        }
        let bytes: u64 = out.range(before..).map(|piece| piece.len() as u64).sum();
        self.view.count_progress(bytes);
        let left =
            self.bytes.checked_sub(bytes).filter(|left| *left == 0 || !self.parts.is_empty());
        self.bytes =
            left.ok_or_else(|| Failure::damage("a record has not the size that the index knows"))?;
        Ok(true)
    }
}

impl Rest {
    /// Appends the next records. Returns whether there are no more.
    fn next(&mut self, view: &Pinned, out: &mut VecDeque<Bytes>) -> Result<bool, ScanError> {
        match &mut self.records {
            Records::Keys(keys) => keys.next(view, self.piece_bytes, out),
            Records::Sorted(versions) => next_sorted(versions, view, self.piece_bytes, out),
        }
    }
}

impl KeysFrom {
    fn next(
        &mut self,
        view: &Pinned,
        piece_bytes: usize,
        out: &mut VecDeque<Bytes>,
    ) -> Result<bool, ScanError> {
        let query = Query::new(&self.request);
        let mut scan = Scan::new(query.range(), self.at, query.projection())
            .limit(self.left)
            .pausing_after(piece_bytes);
        if let Some(after) = self.after.take() {
            scan = scan.after(after);
        }
        let is_done = view.scan_slice(&mut scan)?;
        self.after = scan.position().map(<[u8]>::to_vec);
        self.left -= scan.items.len();
        let is_large = |item: &Item| item.found().put_bytes() >= SHARED_BYTES as u64;
        if query.is_whole_records() && scan.items.iter().any(is_large) {
            scan.fetch(view)?;
            push_records(&scan.items, out);
        } else if !scan.items.is_empty() {
            let mut encoded = Vec::new();
            query.encode(&mut scan, view, &mut encoded)?;
            out.push_back(encoded.into());
        }
        Ok(is_done)
    }
}

fn next_sorted(
    versions: &mut std::vec::IntoIter<Version>,
    view: &Pinned,
    piece_bytes: usize,
    out: &mut VecDeque<Bytes>,
) -> Result<bool, ScanError> {
    let mut bytes = 0;
    let is_within = |version: &&Version| {
        let fits = bytes == 0 || bytes < piece_bytes as u64;
        bytes += version.put_bytes();
        fits
    };
    let count = versions.as_slice().iter().take(SLICE).take_while(is_within).count();
    let piece: Vec<_> = versions.by_ref().take(count).collect();
    let mut scan = view.find(piece)?;
    scan.fetch(view)?;
    push_records(&scan.items, out);
    Ok(versions.as_slice().is_empty())
}

/// Appends field 2 for every fetched item.
fn push_records(items: &[Item], out: &mut VecDeque<Bytes>) {
    let mut copied = Vec::new();
    for record in items.iter().filter_map(Item::record) {
        if record.len() < SHARED_BYTES {
            kv::put_message(2, record, &mut copied);
            continue;
        }
        kv::put_message_start(2, record.len() as u64, &mut copied);
        out.push_back(std::mem::take(&mut copied).into());
        out.push_back(Bytes::from_owner(Shareable(Arc::clone(record))));
    }
    if !copied.is_empty() {
        out.push_back(copied.into());
    }
}

struct Shareable(Encoded);

impl AsRef<[u8]> for Shareable {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}
