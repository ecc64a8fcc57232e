//! [`Scan`]: visits the keys of a range in the index, a slice at a time, and finds their records at one revision.
//!
//! A subtree of the index is *settled* if none of its keys was created or deleted after that
//! revision. Its summary then holds for the scan, which skips the subtree unless it needs a key.

use std::ops::{Bound, ControlFlow, RangeInclusive};
use std::sync::Arc;

use retcd_btree::{Key, Summary, Visitor};

use crate::backend::{Backend, Encoded, Failure};
use crate::mvcc::index::{Entry, Version};
use crate::mvcc::kv::KeyValue;
use crate::mvcc::{End, KeyRange};
use crate::mvcc::{Revision, kv};
use crate::rejection::Rejection;
use crate::store::Store;

/// Why a scan failed.
#[derive(Debug)]
pub(crate) enum ScanError {
    Rejected(Rejection),
    Failed(Failure),
    /// The revision was compacted, or the whole state replaced, while it was read.
    Overtaken,
    /// A record of the index is not on disk: it was compacted meanwhile, or the database is damaged.
    Missing(Revision),
    /// The values that the read has to hold at once take too much memory: their bytes.
    TooLarge(u64),
    /// A record is only in the database, which this view must not read.
    NeedsDisk,
}

impl From<Rejection> for ScanError {
    fn from(rejection: Rejection) -> Self {
        ScanError::Rejected(rejection)
    }
}

impl From<Failure> for ScanError {
    fn from(failure: Failure) -> Self {
        ScanError::Failed(failure)
    }
}

/// A state of the store that can be scanned: the store itself, or a pinned revision that is read in slices.
pub(crate) trait View {
    /// Continues a scan by one slice. Returns whether it is done.
    fn scan_slice(&self, scan: &mut Scan<'_>) -> Result<bool, ScanError>;

    /// Runs a scan to its end.
    fn scan(&self, scan: &mut Scan<'_>) -> Result<(), ScanError> {
        while !self.scan_slice(scan)? {}
        Ok(())
    }

    /// The backend with the records of this state that are not in memory.
    fn backend(&self) -> Result<Arc<dyn Backend>, ScanError>;

    /// Offers a record that was read from disk to the value cache.
    fn offer(&self, _: Version, _: &[u8]) {}
}

impl View for Store {
    fn scan_slice(&self, scan: &mut Scan<'_>) -> Result<bool, ScanError> {
        Ok(scan.step(self, usize::MAX))
    }

    fn backend(&self) -> Result<Arc<dyn Backend>, ScanError> {
        Ok(Arc::clone(&self.backend))
    }
}

/// What a scan collects of each key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Projection {
    /// Nothing; keys are only counted.
    Count,
    /// Revisions and version.
    Meta,
    /// An encoded `KeyValue` without its value, made from the index.
    Keys,
    /// The encoded `KeyValue`.
    Records,
}

/// One key that a scan found.
#[derive(Debug)]
pub(crate) struct Item {
    version: Version,
    /// Create revision and version number. `None` when the index does not know them: the version is not the newest.
    numbers: Option<(i64, i64)>,
    source: Source,
}

#[derive(Debug)]
enum Source {
    Encoded(Encoded),
    /// A part of the scan's own buffer.
    Buffer {
        start: usize,
        end: usize,
    },
    /// On disk. `is_recent`: it was read before, not long ago.
    Stored {
        is_recent: bool,
    },
}

const STORED: Source = Source::Stored { is_recent: false };

/// The most that follows the records of a response: whether there are more, and the count.
pub(super) const END_BYTES: usize = 2 + 11;

/// Of a longer range only so many keys count as read for the value cache.
const MARKED_KEYS: usize = 10_000;

/// A scan over a range of the index, which can be paused after any key.
#[derive(Debug)]
pub(crate) struct Scan<'r> {
    range: KeyRange<'r>,
    at: i64,
    projection: Projection,
    /// How many keys to collect.
    limit: usize,
    /// Whether keys after the limit are counted.
    counts_all: bool,
    /// Keys with other create revisions need not be collected.
    created: RangeInclusive<i64>,
    /// How many of the oldest keys are needed, or of the newest ones if the flag is set.
    ranked: Option<(usize, bool)>,
    pub(crate) items: Vec<Item>,
    /// Items collected so far, including those that were encoded and removed.
    collected: usize,
    pub(crate) count: u64,
    /// The size of the largest record that was collected.
    pub(crate) record_bytes_max: u64,
    buffer: Vec<u8>,
    /// The current key in one piece.
    key: Vec<u8>,
    /// A step ends when the records that it has found have this many bytes.
    step_bytes_max: u64,
    progress: Progress,
}

#[derive(Debug)]
enum Progress {
    Start,
    After(Vec<u8>),
    Done,
}

impl<'r> Scan<'r> {
    /// Collects all keys of `range` as they are at main revision `at`.
    pub(crate) fn new(range: KeyRange<'r>, at: i64, projection: Projection) -> Self {
        Scan {
            range,
            at,
            projection,
            limit: usize::MAX,
            counts_all: false,
            created: i64::MIN..=i64::MAX,
            ranked: None,
            items: Vec::new(),
            collected: 0,
            count: 0,
            record_bytes_max: 0,
            buffer: Vec::new(),
            key: Vec::new(),
            step_bytes_max: u64::MAX,
            progress: Progress::Start,
        }
    }

    /// Begins behind `key`, which is in the range.
    #[must_use]
    pub(crate) fn after(self, key: Vec<u8>) -> Self {
        Scan { progress: Progress::After(key), ..self }
    }

    /// Ends each step after about `bytes` of records.
    #[must_use]
    pub(crate) fn pausing_after(self, bytes: usize) -> Self {
        Scan { step_bytes_max: bytes as u64, ..self }
    }

    /// The last key that was visited. `None` before the first step and when the scan is done.
    pub(crate) fn position(&self) -> Option<&[u8]> {
        match &self.progress {
            Progress::After(key) => Some(key),
            Progress::Start | Progress::Done => None,
        }
    }

    /// Collects only the first `limit` keys.
    #[must_use]
    pub(crate) fn limit(self, limit: usize) -> Self {
        Scan { limit, ..self }
    }

    /// Counts all keys of the range, also those after the limit.
    #[must_use]
    pub(crate) fn counting(self) -> Self {
        Scan { counts_all: true, ..self }
    }

    /// May leave out the keys with other create revisions. They are still counted.
    #[must_use]
    pub(crate) fn created_in(self, created: RangeInclusive<i64>) -> Self {
        Scan { created, ..self }
    }

    /// May leave out all but the `count` keys with the lowest, or highest, create revisions.
    #[must_use]
    pub(crate) fn ranked(self, count: usize, prefers_newest: bool) -> Self {
        Scan { ranked: Some((count, prefers_newest)), ..self }
    }

    pub(crate) fn at(&self) -> i64 {
        self.at
    }

    /// Visits up to `budget` entries. Returns whether the scan is done.
    pub(crate) fn step(&mut self, store: &Store, budget: usize) -> bool {
        let progress = std::mem::replace(&mut self.progress, Progress::Done);
        let from = match &progress {
            Progress::Done => return true,
            Progress::Start => {
                if self.skip_scan(store) {
                    return true;
                }
                if let Some((count, prefers_newest)) = self.ranked {
                    // These live keys also existed at the scan's revision.
                    let created = *self.created.start()..=self.at.min(*self.created.end());
                    self.created =
                        store.index.narrow(bounds(self.range), created, count, prefers_newest);
                }
                Bound::Included(self.range.start)
            }
            Progress::After(key) => Bound::Excluded(key.as_slice()),
        };
        self.progress = self.walk(store, from, budget);
        matches!(self.progress, Progress::Done)
    }

    /// Completes what needs no scan: a single key, an empty range, and counts at the newest revision, which the index
    /// keeps. Returns whether the whole scan is done.
    fn skip_scan(&mut self, store: &Store) -> bool {
        if self.range.is_single() {
            if let Some(entry) = store.index.get(self.range.start) {
                self.collect(store, self.range.start.into(), entry);
            }
            return true;
        }
        if self.range.is_empty() {
            return true;
        }
        let is_cut = self.projection == Projection::Count || self.limit != usize::MAX;
        if self.counts_all && is_cut && self.at >= store.newest {
            let (from, to) = bounds(self.range);
            self.count = store.index.count_range(from, to);
            self.counts_all = false;
            return self.projection == Projection::Count;
        }
        false
    }

    fn walk(&mut self, store: &Store, from: Bound<&[u8]>, budget: usize) -> Progress {
        let to = bounds(self.range).1;
        let mut step = Step { scan: self, store, budget, bytes: 0, paused: None };
        let _ = store.index.walk(from, to, &mut step);
        step.paused.map_or(Progress::Done, Progress::After)
    }

    fn wants_items(&self) -> bool {
        self.projection != Projection::Count && self.collected < self.limit
    }

    /// Returns the bytes of the record, if it was collected.
    fn collect(&mut self, store: &Store, key: Key<'_>, entry: &Entry) -> u64 {
        let Some(version) = entry.at(self.at).filter(|version| !version.is_tombstone()) else {
            return 0;
        };
        if self.counts_all || self.range.is_single() {
            self.count += 1;
        }
        let is_settled = entry.is_live() && entry.create <= self.at;
        if !self.wants_items() || (is_settled && !self.created.contains(&entry.create)) {
            return 0;
        }
        let is_newest = version == entry.newest;
        let source = match self.projection {
            Projection::Keys if is_newest => self.buffer_key(key, entry),
            Projection::Meta | Projection::Count if is_newest => STORED,
            _ => {
                // A read of everything says little about what is read next.
                let is_recent = store.is_cache_full
                    && is_newest
                    && self.collected < MARKED_KEYS
                    && store.recent_reads.mark(version);
                let record = store.locate(entry, version);
                record.map_or(Source::Stored { is_recent }, Source::Encoded)
            }
        };
        let numbers = match &source {
            _ if is_newest => Some((entry.create, entry.version)),
            Source::Encoded(bytes) => {
                KeyValue::decode(bytes).map(|kv| (kv.create_revision, kv.version))
            }
            Source::Buffer { .. } | Source::Stored { .. } => None,
        };
        self.collected += 1;
        self.items.push(Item { version, numbers, source });
        self.record_bytes_max = self.record_bytes_max.max(version.put_bytes());
        version.put_bytes()
    }

    fn buffer_key(&mut self, key: Key<'_>, entry: &Entry) -> Source {
        let start = self.buffer.len();
        self.key.clear();
        key.append_to(&mut self.key);
        let kv = KeyValue {
            key: &self.key,
            create_revision: entry.create,
            mod_revision: entry.newest.main,
            version: entry.version,
            value: &[],
            lease: entry.lease(),
        };
        kv.encode(&mut self.buffer);
        Source::Buffer { start, end: self.buffer.len() }
    }

    /// Reads the values that are not in memory from disk.
    pub(crate) fn fetch(&mut self, view: &impl View) -> Result<(), ScanError> {
        self.fetch_if(view, |_| true)
    }

    /// Returns the encoded record of the last item.
    pub(crate) fn fetch_last(&mut self, view: &impl View) -> Result<Option<&[u8]>, ScanError> {
        let last = self.items.last().map(Item::found);
        self.fetch_if(view, |item| Some(item.version) == last)?;
        Ok(self.items.last().map(|item| self.bytes(item)))
    }

    fn fetch_if(
        &mut self,
        view: &impl View,
        is_wanted: impl Fn(&Item) -> bool,
    ) -> Result<(), ScanError> {
        let is_stored =
            |item: &Item| matches!(item.source, Source::Stored { .. }) && is_wanted(item);
        self.read_stored(0, view, is_stored, |item, bytes| {
            let record = Encoded::from(bytes);
            if matches!(item.source, Source::Stored { is_recent: true }) {
                view.offer(item.version, &record);
            }
            item.source = Source::Encoded(record);
        })
    }

    /// Appends the records of all items as field 2. Those on disk go there without another copy.
    pub(crate) fn append_records(
        &self,
        view: &impl View,
        out: &mut Vec<u8>,
    ) -> Result<(), ScanError> {
        let stored = self.items.iter().filter(|item| item.record().is_none());
        let keys: Vec<_> = stored.map(|item| item.version.record_key()).collect();
        let backend = (!keys.is_empty()).then(|| view.backend()).transpose()?;
        out.reserve(usize::try_from(self.field_bytes(0)).unwrap_or(0) + END_BYTES);
        let mut items = self.items.iter();
        // Appends the records in memory up to the next stored item, and returns that.
        let mut next_stored = |out: &mut Vec<u8>| loop {
            let item = items.next()?;
            let Some(record) = item.record() else { return Some(item) };
            kv::put_message(2, record, out);
        };
        let mut result = Ok(());
        if let Some(backend) = backend {
            backend.get_records(&keys, &mut |_, record| {
                let item = next_stored(out).expect("each key belongs to an item");
                let Some(record) = record else {
                    result = Err(ScanError::Missing(item.version.revision()));
                    return;
                };
                if matches!(item.source, Source::Stored { is_recent: true }) {
                    view.offer(item.version, record);
                }
                kv::put_message(2, record, out);
            })?;
        }
        next_stored(out);
        result
    }

    /// The bytes that the records of the items from position `first` on take in a response.
    pub(crate) fn field_bytes(&self, first: usize) -> u64 {
        self.items[first..].iter().map(|item| kv::field_len(item.version.put_bytes())).sum()
    }

    /// Reads the create revision and version that the index lacks, for the items from position
    /// `first` on. The values are not kept.
    pub(crate) fn fetch_numbers(
        &mut self,
        first: usize,
        view: &impl View,
    ) -> Result<(), ScanError> {
        self.read_stored(first, view, |item| item.numbers.is_none(), |_, _| {})
    }

    fn read_stored(
        &mut self,
        first: usize,
        view: &impl View,
        wanted: impl Fn(&Item) -> bool,
        take: impl Fn(&mut Item, &[u8]),
    ) -> Result<(), ScanError> {
        let mut stored: Vec<&mut Item> =
            self.items[first..].iter_mut().filter(|item| wanted(item)).collect();
        if stored.is_empty() {
            return Ok(());
        }
        let keys: Vec<_> = stored.iter().map(|item| item.version.record_key()).collect();
        let mut result = Ok(());
        view.backend()?.get_records(&keys, &mut |position, value| {
            let item = &mut *stored[position];
            let Some(value) = value else {
                result = Err(ScanError::Missing(item.version.revision()));
                return;
            };
            if item.numbers.is_none() {
                match decode(value) {
                    Ok(kv) => item.numbers = Some((kv.create_revision, kv.version)),
                    Err(failure) => result = Err(failure.into()),
                }
            }
            take(item, value);
        })?;
        result
    }

    /// Bytes of the records of all items.
    pub(crate) fn record_bytes(&self) -> u64 {
        self.items.iter().map(|item| item.version.put_bytes()).sum()
    }

    /// Bytes of the records that are on disk only.
    pub(crate) fn stored_bytes(&self) -> u64 {
        let stored = self.items.iter().filter(|item| matches!(item.source, Source::Stored { .. }));
        stored.map(|item| item.version.put_bytes()).sum()
    }

    /// The encoded record of an item that was fetched or made.
    pub(crate) fn bytes<'a>(&'a self, item: &'a Item) -> &'a [u8] {
        match &item.source {
            Source::Encoded(bytes) => bytes,
            Source::Buffer { start, end } => &self.buffer[*start..*end],
            Source::Stored { .. } => unreachable!("items are fetched before they are encoded"),
        }
    }

    /// The memory of the items, including that for sorting them. Shared records do not count.
    pub(crate) fn memory_bytes(&self) -> u64 {
        (self.items.len() * size_of::<Item>() * 2 + self.buffer.len()) as u64
    }

    /// Frees the buffer space of items that were removed from position `first` on. The earlier
    /// items must have the start of the buffer.
    pub(crate) fn compact_buffer(&mut self, first: usize) {
        if self.buffer.is_empty() {
            return;
        }
        let (earlier, later) = self.items.split_at_mut(first);
        let end_of = |item: &Item| match item.source {
            Source::Buffer { end, .. } => Some(end),
            Source::Encoded(_) | Source::Stored { .. } => None,
        };
        let kept = earlier.iter().rev().find_map(end_of).unwrap_or(0);
        let rest = self.buffer.split_off(kept);
        for item in later {
            if let Source::Buffer { start, end } = &mut item.source {
                let bytes = &rest[*start - kept..*end - kept];
                (*start, *end) = (self.buffer.len(), self.buffer.len() + bytes.len());
                self.buffer.extend_from_slice(bytes);
            }
        }
    }

    /// Removes the items, which are encoded now, before the scan continues.
    pub(crate) fn clear(&mut self) {
        self.items.clear();
        self.buffer.clear();
    }

    /// The fetched records, shared.
    pub(crate) fn into_records(self) -> Vec<Encoded> {
        let encoded = |item: Item| match item.source {
            Source::Encoded(bytes) => Some(bytes),
            Source::Buffer { .. } | Source::Stored { .. } => None,
        };
        self.items.into_iter().filter_map(encoded).collect()
    }
}

/// One slice of a scan.
struct Step<'a, 'r> {
    scan: &'a mut Scan<'r>,
    store: &'a Store,
    budget: usize,
    bytes: u64,
    paused: Option<Vec<u8>>,
}

impl Visitor<Entry> for Step<'_, '_> {
    fn enters(&mut self, summary: &Summary, is_inside: bool) -> bool {
        let scan = &mut *self.scan;
        if summary.changed > scan.at || (scan.wants_items() && summary.overlaps(&scan.created)) {
            return true;
        }
        if scan.counts_all && is_inside {
            scan.count += summary.live;
        }
        scan.counts_all && !is_inside
    }

    fn visit(&mut self, key: Key<'_>, entry: &Entry) -> ControlFlow<()> {
        self.bytes += self.scan.collect(self.store, key, entry);
        self.budget -= 1;
        if !(self.scan.counts_all || self.scan.wants_items()) {
            return ControlFlow::Break(());
        }
        if self.budget == 0 || self.bytes >= self.scan.step_bytes_max {
            self.paused = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }
}

impl Item {
    /// A record that was found before. `None`: it is on disk.
    pub(crate) fn new(version: Version, record: Option<Encoded>) -> Self {
        let source = record.map_or(STORED, Source::Encoded);
        Item { version, numbers: None, source }
    }

    pub(crate) fn found(&self) -> Version {
        self.version
    }

    /// The shared record, unless it was made from the index.
    pub(crate) fn record(&self) -> Option<&Encoded> {
        match &self.source {
            Source::Encoded(record) => Some(record),
            Source::Buffer { .. } | Source::Stored { .. } => None,
        }
    }

    pub(crate) fn mod_revision(&self) -> i64 {
        self.version.main
    }

    /// Create revision and version number, once fetched or known.
    fn numbers(&self) -> (i64, i64) {
        self.numbers.expect("numbers are known or fetched")
    }

    pub(crate) fn create_revision(&self) -> i64 {
        self.numbers().0
    }

    pub(crate) fn version(&self) -> i64 {
        self.numbers().1
    }
}

/// Decodes a `KeyValue` of this store.
pub(crate) fn decode(bytes: &[u8]) -> Result<KeyValue<'_>, Failure> {
    KeyValue::decode(bytes).ok_or_else(|| Failure::damage("a record is no key-value message"))
}

/// The bounds of a range that is not a single key, for the index.
pub(crate) fn bounds(range: KeyRange<'_>) -> (Bound<&[u8]>, Bound<&[u8]>) {
    let to = match range.end {
        End::Single => Bound::Included(range.start),
        End::Open => Bound::Unbounded,
        End::Before(end) => Bound::Excluded(end),
    };
    (Bound::Included(range.start), to)
}
