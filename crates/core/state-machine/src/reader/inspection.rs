//! Inspection: what lies below a prefix, which prefixes take the most space, and the versions of a key.
//!
//! The index knows the size of every version, so only [`Reader::history`] reads values. Long walks go in slices, between which others
//! get the lock: their sums are those of a few milliseconds, not of one revision.

use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow};

use prost::Message;
use prost::encoding::encoded_len_varint;
use retcd_api::mvccpb::{self, event::EventType};
use retcd_api::prefix_end;
use retcd_api::retcdpb::{
    Child, ChildrenRequest, ChildrenResponse, HistoryRequest, HistoryResponse, NameUsage, Stamp,
    Usage, UsageRequest, UsageResponse,
};

use super::Reader;
use crate::backend::Failure;
use crate::mvcc::Revision;
use crate::mvcc::index::{Entry, Version};
use crate::operations::pinned::Pinned;
use crate::operations::scan::ScanError;
use crate::outcome::ReadError;
use crate::stamps;
use crate::store::{SLICE, Store};

const NAMES_MAX: usize = 10_000;
/// Names that are looked for under one lock: each takes two lookups.
const NAMES_SLICE: usize = 32;
/// The names or values of one answer take about this much, if it is more than one.
pub(super) const ANSWER_BYTES: usize = 1 << 20;
/// Only longer names count towards the size of a usage answer, so that a few huge names cannot
/// displace all others.
const SHORT_NAME_BYTES: usize = 128;

/// # Inspection
impl Reader {
    /// The names right below a prefix. Takes two lookups for each, however many keys there are.
    pub fn children(&self, request: &ChildrenRequest) -> ChildrenResponse {
        let names = Names::new(&request.prefix, &request.separator, 1);
        let limit = limit(request.limit, 1000);
        let end = prefix_end(&request.prefix);
        let prefix = &request.prefix[..];
        let mut next = match &request.after[..] {
            after if !after.is_empty() && after.starts_with(prefix) => names.behind(after),
            // What lies outside of the prefix is no part of the answer.
            after if after <= prefix => Some(Bound::Included(first_key(prefix).to_vec())),
            _ => None,
        };
        let (mut children, mut bytes, mut more) = (Vec::<Child>::new(), 0, false);
        loop {
            let store = self.shared.store.read();
            for _ in 0..NAMES_SLICE {
                let Some(from) = next.take() else { break };
                let (child, behind) = next_child(&store, &names, &from, end.as_deref());
                next = behind;
                let Some(child) = child else { continue };
                bytes += child.name.len();
                if children.len() == limit || !children.is_empty() && bytes > ANSWER_BYTES {
                    more = true;
                    break;
                }
                children.push(child);
            }
            if next.is_none() || more {
                let to = end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
                let keys = signed(store.index.count_range(Bound::Included(first_key(prefix)), to));
                return ChildrenResponse { header: None, children, more, keys };
            }
        }
    }

    /// Whether [`Reader::children`] may visit so much that it should not run on a thread that others wait for.
    pub fn is_long_children(&self, request: &ChildrenRequest) -> bool {
        // Each name takes two lookups, and deleted keys are passed one by one.
        2 * limit(request.limit, 1000) as u64 > crate::operations::LONG_KEYS
            || old_versions(&self.shared.store.read()) > crate::operations::LONG_KEYS
    }

    /// What the keys below a prefix take, by their names. Visits every version of every key.
    pub fn usage(&self, request: &UsageRequest) -> UsageResponse {
        let depth = usize::try_from(request.depth).unwrap_or_default().max(1);
        let names = Names::new(&request.prefix, &request.separator, depth);
        let end = prefix_end(&request.prefix);
        let since = if request.since_revision > 0 { request.since_revision } else { i64::MAX };
        let mut sums = Sums::new(limit(request.limit, 100));
        let mut position =
            Position { key: first_key(&request.prefix).to_vec(), seen: Revision::default() };
        while let Some(next) = add_slice(
            &self.shared.store.read(),
            &names,
            end.as_deref(),
            since,
            &position,
            &mut sums,
        ) {
            position = next;
        }
        sums.finish()
    }

    /// Whether [`Reader::usage`] visits so much that it should not run on a thread that others wait for.
    pub fn is_long_usage(&self, request: &UsageRequest) -> bool {
        let end = prefix_end(&request.prefix);
        let to = end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
        let store = self.shared.store.read();
        let keys = store.index.count_range(Bound::Included(&request.prefix), to);
        keys + old_versions(&store) > crate::operations::LONG_KEYS
    }

    /// The versions of a key that a read can still see, the newest first.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn history(&self, request: &HistoryRequest) -> Result<HistoryResponse, ReadError> {
        self.at_one_revision(|view| {
            let (versions, more) = view.versions(request);
            let puts = versions.iter().copied().filter(|version| !version.is_tombstone()).collect();
            let mut scan = view.find(puts)?;
            scan.fetch(view)?;
            let mut records = scan.into_records().into_iter();
            let mut event = |version: &Version| {
                if version.is_tombstone() {
                    let key = request.key.clone();
                    let kv =
                        mvccpb::KeyValue { key, mod_revision: version.main, ..Default::default() };
                    return Ok(mvccpb::Event {
                        r#type: EventType::Delete.into(),
                        kv: Some(kv),
                        prev_kv: None,
                    });
                }
                let record = records.next().expect("one record for each put");
                let mut kv = mvccpb::KeyValue::decode(&record[..])
                    .map_err(|error| Failure::because("a stored version of a key", error))?;
                if request.keys_only {
                    kv.value.clear();
                }
                Ok(mvccpb::Event { r#type: EventType::Put.into(), kv: Some(kv), prev_kv: None })
            };
            let stamps = view.stamps(versions.iter().map(|version| version.main).collect())?;
            let versions = versions.iter().map(&mut event).collect::<Result<_, ScanError>>()?;
            Ok(HistoryResponse {
                header: None,
                versions,
                more,
                stamps,
                compact_revision: view.compacted.max(0),
            })
        })
    }
}

impl Pinned {
    /// The known stamps of these revisions, the newest first.
    pub(super) fn stamps(&self, mut revisions: Vec<i64>) -> Result<Vec<Stamp>, Failure> {
        revisions.sort_unstable();
        revisions.dedup();
        // In this order: a stamp leaves the memory after it is on the disk.
        let store = self.shared.store.read();
        let mut unflushed = Vec::new();
        revisions.retain(|it| store.stamps.get(*it).map(|it| unflushed.push(it.clone())).is_none());
        let backend = store.backend.clone();
        drop(store);
        let flushed = stamps::read(&*backend, &revisions)?;
        Ok(flushed.iter().chain(&unflushed).rev().map(Stamp::from).collect())
    }

    /// The wanted versions of a key, the newest first, and whether there are more.
    fn versions(&self, request: &HistoryRequest) -> (Vec<Version>, bool) {
        let store = self.shared.store.read();
        let Some(entry) = store.index.get(&request.key) else { return (Vec::new(), false) };
        let before = if request.before_revision > 0 { request.before_revision } else { i64::MAX };
        let limit = limit(request.limit, 100);
        let mut stored = entry.versions_before(before).filter(|version| {
            version.main <= self.current && entry.survives(*version, self.compacted)
        });
        let (mut versions, mut bytes) = (Vec::new(), 0);
        for version in &mut stored {
            bytes += version.put_bytes();
            // The next page begins below a revision, so no revision may be cut.
            let may_end = versions.last().is_some_and(|last: &Version| last.main != version.main);
            if may_end && (versions.len() >= limit || bytes > ANSWER_BYTES as u64) {
                return (versions, true);
            }
            versions.push(version);
        }
        (versions, false)
    }
}

/// The first possible key with a prefix. The empty key is not one: it is the placeholder that a revision bump leaves.
fn first_key(prefix: &[u8]) -> &[u8] {
    if prefix.is_empty() { &[0] } else { prefix }
}

fn old_versions(store: &Store) -> u64 {
    store.sizes.records - store.index.live_len()
}

/// How many to return, as a request says it.
pub(super) fn limit(requested: i64, default: usize) -> usize {
    match usize::try_from(requested) {
        Ok(0) | Err(_) => default,
        Ok(limit) => limit.min(NAMES_MAX),
    }
}

fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// How keys below a prefix are named: by their first parts, each with the separator behind it.
struct Names<'a> {
    /// Where the parts begin.
    start: usize,
    separator: &'a [u8],
    depth: usize,
    /// Whether a separator at the very beginning of a key belongs to its first part, as in `/registry/`.
    is_top: bool,
}

impl<'a> Names<'a> {
    fn new(prefix: &'a [u8], separator: &'a [u8], depth: usize) -> Self {
        let separator = if separator.is_empty() { b"/" } else { separator };
        Names { start: prefix.len(), separator, depth, is_top: prefix.is_empty() }
    }

    /// The name that `key` shares with others; `None` if it has fewer parts.
    fn shared<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let mut end = self.start;
        if self.is_top && key.starts_with(self.separator) {
            end += self.separator.len();
        }
        for _ in 0..self.depth {
            end += find(&key[end..], self.separator)? + self.separator.len();
        }
        Some(&key[..end])
    }

    /// Where the keys behind a name, which begins with the prefix, begin, if there can be any.
    fn behind(&self, name: &[u8]) -> Option<Bound<Vec<u8>>> {
        if self.shared(name).is_some() {
            prefix_end(name).map(Bound::Included)
        } else {
            Some(Bound::Excluded(name.to_vec()))
        }
    }
}

fn find(text: &[u8], pattern: &[u8]) -> Option<usize> {
    match pattern {
        [byte] => memchr::memchr(*byte, text),
        _ => memchr::memmem::find(text, pattern),
    }
}

/// The first child from `from` on, and where to look for the next one. A long run of deleted keys ends the search early.
fn next_child(
    store: &Store,
    names: &Names<'_>,
    from: &Bound<Vec<u8>>,
    end: Option<&[u8]>,
) -> (Option<Child>, Option<Bound<Vec<u8>>>) {
    let to = end.map_or(Bound::Unbounded, Bound::Excluded);
    let mut budget = SLICE;
    let mut found = None;
    let mut behind = None;
    let _ = store.index.for_each_range(from.as_ref().map(Vec::as_slice), to, |key, entry| {
        if !entry.is_live() {
            budget -= 1;
            behind = (budget == 0).then(|| Bound::Excluded(key.to_vec()));
            return if budget == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
        }
        found = Some(match names.shared(key) {
            Some(name) => Child { name: name.to_vec().into(), ..Child::default() },
            None => Child {
                name: key.to_vec().into(),
                keys: 0,
                mod_revision: entry.newest.main,
                bytes: signed(entry.newest.put_bytes()),
                lease: entry.lease(),
            },
        });
        ControlFlow::Break(())
    });
    let Some(mut child) = found else { return (None, behind) };
    let next = names.behind(&child.name);
    if child.mod_revision == 0 {
        let behind = match &next {
            Some(Bound::Included(key)) => Bound::Excluded(&key[..]),
            _ => Bound::Unbounded,
        };
        child.keys = signed(store.index.count_range(Bound::Included(&child.name), behind));
    }
    (Some(child), next)
}

/// Where a walk over all versions goes on: at this key, behind this revision of it.
struct Position {
    key: Vec<u8>,
    seen: Revision,
}

/// Adds the next versions. Returns where to go on, if that was not all.
fn add_slice(
    store: &Store,
    names: &Names<'_>,
    end: Option<&[u8]>,
    since: i64,
    position: &Position,
    sums: &mut Sums,
) -> Option<Position> {
    let to = end.map_or(Bound::Unbounded, Bound::Excluded);
    let mut budget = SLICE * 8;
    let mut next = None;
    let _ = store.index.for_each_range(Bound::Included(&position.key), to, |key, entry| {
        let seen = if key == position.key { position.seen } else { Revision::default() };
        let usage = sums.of(key, names);
        for version in entry.versions_after(seen) {
            if budget == 0 {
                break;
            }
            budget -= 1;
            usage.add(key, entry, version, since);
            if budget == 0 {
                next = Some(Position { key: key.to_vec(), seen: version.revision() });
            }
        }
        if budget == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    next
}

trait Add {
    fn add(&mut self, key: &[u8], entry: &Entry, version: Version, since: i64);
    fn add_all(&mut self, other: &Usage);
}

impl Add for Usage {
    fn add(&mut self, key: &[u8], entry: &Entry, version: Version, since: i64) {
        let bytes = match version.put_bytes() {
            // A deletion is stored as its key.
            0 => 1 + encoded_len_varint(key.len() as u64) as u64 + key.len() as u64,
            bytes => bytes,
        };
        if version == entry.newest && entry.is_live() {
            self.keys += 1;
            self.bytes += signed(bytes);
        } else {
            self.old_versions += 1;
            self.old_bytes += signed(bytes);
        }
        self.changes += i64::from(version.main > since);
    }

    fn add_all(&mut self, other: &Usage) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.old_versions += other.old_versions;
        self.old_bytes += other.old_bytes;
        self.changes += other.changes;
    }
}

/// The sums of all names. Keys come in order, so one name is complete when the next one begins, and only the largest are kept.
struct Sums {
    total: Usage,
    count: i64,
    name: Vec<u8>,
    /// Whether other keys may belong to `name`.
    is_shared: bool,
    usage: Usage,
    largest: Top,
    busiest: Top,
}

impl Sums {
    fn new(limit: usize) -> Self {
        Sums {
            total: Usage::default(),
            count: 0,
            name: Vec::new(),
            is_shared: false,
            usage: Usage::default(),
            largest: Top::new(limit, |usage| usage.bytes + usage.old_bytes),
            busiest: Top::new(limit, |usage| usage.changes),
        }
    }

    /// The sum to which `key` belongs.
    fn of(&mut self, key: &[u8], names: &Names<'_>) -> &mut Usage {
        let is_same = if self.is_shared { key.starts_with(&self.name) } else { key == self.name };
        if !is_same || self.count == 0 {
            self.complete();
            let shared = names.shared(key);
            self.is_shared = shared.is_some();
            self.name.clear();
            self.name.extend_from_slice(shared.unwrap_or(key));
            self.count += 1;
        }
        &mut self.usage
    }

    fn complete(&mut self) {
        let usage = std::mem::take(&mut self.usage);
        self.total.add_all(&usage);
        self.largest.offer(&self.name, &usage);
        self.busiest.offer(&self.name, &usage);
    }

    fn finish(mut self) -> UsageResponse {
        self.complete();
        let mut names = self.largest.finish();
        let listed: BTreeSet<_> = names.iter().map(|usage| usage.name.clone()).collect();
        names.extend(
            self.busiest.finish().into_iter().filter(|usage| !listed.contains(&usage.name)),
        );
        UsageResponse { header: None, total: Some(self.total), names, count: self.count }
    }
}

/// The names with the highest number of a kind, except those with 0.
struct Top {
    limit: usize,
    measure: fn(&Usage) -> i64,
    names: Vec<NameUsage>,
    /// Of the long names that were added since the last [`Top::shorten`].
    bytes: usize,
    /// Names with no more than this are not among the highest.
    floor: i64,
}

impl Top {
    fn new(limit: usize, measure: fn(&Usage) -> i64) -> Self {
        Top { limit, measure, names: Vec::new(), bytes: 0, floor: 0 }
    }

    fn offer(&mut self, name: &[u8], usage: &Usage) {
        if (self.measure)(usage) <= self.floor {
            return;
        }
        self.names.push(NameUsage { name: name.to_vec().into(), usage: Some(*usage) });
        self.bytes += if name.len() > SHORT_NAME_BYTES { name.len() } else { 0 };
        if self.names.len() >= 2 * self.limit || self.bytes >= ANSWER_BYTES {
            self.shorten();
            self.floor = self.names.get(self.limit - 1).map_or(0, |last| self.measured(last));
        }
    }

    fn measured(&self, name: &NameUsage) -> i64 {
        name.usage.as_ref().map_or(0, self.measure)
    }

    /// Keeps the highest: these first, equal ones in the order of their names.
    fn shorten(&mut self) {
        let mut names = std::mem::take(&mut self.names);
        names.sort_by_key(|name| std::cmp::Reverse(self.measured(name)));
        let mut long_bytes = 0;
        names.retain(|NameUsage { name, .. }| {
            if name.len() <= SHORT_NAME_BYTES {
                return true;
            }
            long_bytes += name.len();
            long_bytes <= ANSWER_BYTES.max(name.len())
        });
        names.truncate(self.limit);
        (self.names, self.bytes) = (names, 0);
    }

    fn finish(mut self) -> Vec<NameUsage> {
        self.shorten();
        self.names
    }
}
