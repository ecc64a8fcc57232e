//! The changes under a prefix in a range of revisions, for `kv log` and `kv revert`.
//!
//! The index has the revisions of every key, so the cost follows the keys under the prefix and
//! their changes, however much was written elsewhere.

use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message;
use retcd_api::mvccpb::{Event, KeyValue, event::EventType};
use retcd_api::retcdpb::{ChangesRequest, ChangesResponse};

use super::Reader;
use crate::backend::Failure;
use crate::mvcc::Revision;
use crate::mvcc::index::{Entry, Version};
use crate::operations::pinned::Pinned;
use crate::operations::range::read_revision;
use crate::operations::scan::ScanError;
use crate::outcome::ReadError;

/// The keys that one call visits: some tens of milliseconds of work.
const KEYS_MAX: usize = 1_000_000;
const PAGE_CHANGES: usize = 5_000;
/// Of the keys, and of the records that a page reads.
const PAGE_BYTES: u64 = 2 << 20;

/// # Changes
impl Reader {
    /// A page of changes, by key and then by revision.
    ///
    /// # Errors
    /// The last revision is in the future, or the database cannot be read.
    pub fn changes(&self, request: &ChangesRequest) -> Result<ChangesResponse, ReadError> {
        self.at_one_revision(|view| {
            read_revision(request.max_revision, view.current, -1)?;
            let compact_revision = view.compacted.max(0);
            let floor = request.min_revision.saturating_sub(1).max(compact_revision);
            let mut page = Page { request, floor, changes: Vec::new(), bytes: 0, older: 0 };
            let next_key = self.fill(&mut page);
            // A compaction may have removed versions from the index during the walk.
            if view.compacted_now() > view.compacted {
                return Err(ScanError::Overtaken);
            }
            let last = page.changes.last().filter(|_| page.is_full());
            let mut revisions: Vec<i64> = page.changes.iter().map(|it| it.after.main).collect();
            revisions.push(compact_revision);
            Ok(ChangesResponse {
                header: None,
                next_key,
                next_revision: last.map_or(i64::MAX, |change| change.after.main),
                stamps: view.stamps(revisions)?,
                compact_revision,
                older_revision: page.older,
                events: page.events(view)?,
            })
        })
    }

    /// Returns the key at which the page ends, or an empty one after the last page.
    fn fill(&self, page: &mut Page<'_>) -> Bytes {
        let ChangesRequest { prefix, after_key, after_revision, .. } = page.request;
        if !after_key.is_empty()
            && after_key.starts_with(prefix)
            && let Some(entry) = self.shared.store.read().index.get(after_key)
            && page.add(after_key, entry, *after_revision).is_break()
        {
            return after_key.clone();
        }
        let last =
            self.walk_keys(prefix, after_key, KEYS_MAX, |key, entry| page.add(key, entry, 0));
        last.unwrap_or_default().into()
    }
}

struct Change {
    key: Bytes,
    before: Option<Version>,
    after: Version,
    /// The lease of `after`, if its record need not be read.
    lease: Option<i64>,
}

impl Change {
    /// The versions whose records are read.
    fn records(&self) -> impl Iterator<Item = Version> {
        self.before.into_iter().chain(self.lease.is_none().then_some(self.after))
    }
}

struct Page<'a> {
    request: &'a ChangesRequest,
    /// The revision before the first one.
    floor: i64,
    changes: Vec<Change>,
    bytes: u64,
    /// The last change up to `floor`.
    older: i64,
}

impl Page<'_> {
    fn is_full(&self) -> bool {
        self.changes.len() >= PAGE_CHANGES || self.bytes >= PAGE_BYTES
    }

    /// Adds the key's changes after the revision `seen`.
    fn add(&mut self, key: &[u8], entry: &Entry, seen: i64) -> ControlFlow<()> {
        self.older = self.older.max(entry.at(self.floor).map_or(0, |version| version.main));
        let seen = seen.max(self.floor);
        if entry.newest.main <= seen {
            return ControlFlow::Continue(());
        }
        let versions = entry.versions_after(Revision::new(seen, i64::MAX));
        for after in versions.take_while(|version| version.main <= self.request.max_revision) {
            let before = entry.at(after.main - 1).filter(|version| !version.is_tombstone());
            // A transaction may change a key twice, and so leave it absent as it was.
            if entry.at(after.main) != Some(after) || before.is_none() && after.is_tombstone() {
                continue;
            }
            let lease = match after {
                _ if after.is_tombstone() => Some(0),
                _ if self.request.keys_only && after == entry.newest => Some(entry.lease()),
                _ => None,
            };
            let change = Change { key: Bytes::copy_from_slice(key), before, after, lease };
            self.bytes += key.len() as u64 + change.records().map(Version::put_bytes).sum::<u64>();
            self.changes.push(change);
            if self.is_full() {
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }

    fn events(self, view: &Pinned) -> Result<Vec<Event>, ScanError> {
        let mut scan = view.find(self.changes.iter().flat_map(Change::records).collect())?;
        scan.fetch(view)?;
        let mut records = scan.into_records().into_iter();
        let brief =
            |key, mod_revision, lease| KeyValue { key, mod_revision, lease, ..Default::default() };
        let mut read = |key: &Bytes| {
            let record = Bytes::from_owner(records.next().expect("one record for each version"));
            let kv = KeyValue::decode(record)
                .map_err(|error| Failure::because("a stored version of a key", error))?;
            let keys_only = self.request.keys_only;
            Ok::<_, Failure>(if keys_only {
                brief(key.clone(), kv.mod_revision, kv.lease)
            } else {
                kv
            })
        };
        let event = |Change { key, before, after, lease }| {
            let prev_kv = before.map(|_| read(&key)).transpose()?;
            let kv = match lease {
                Some(lease) => brief(key, after.main, lease),
                None => read(&key)?,
            };
            let kind = if after.is_tombstone() { EventType::Delete } else { EventType::Put };
            Ok(Event { r#type: kind.into(), kv: Some(kv), prev_kv })
        };
        self.changes.into_iter().map(event).collect()
    }
}
