//! Value cache: keeps the newest values in memory up to a budget.
//!
//! The index holds the newest value of every key until they take more than the budget. Then eviction visits the index
//! in key order, round after round, and drops values that are on disk and were not read since its last visit. Reads of
//! such keys go to the disk, which usually means the system's page cache; a second one brings the value back. While
//! there is room in the budget, warming loads values in the background.

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::backend::{Encoded, Failure};
use crate::mvcc::index::Version;
use crate::mvcc::{KeyValue, RecordKey};
use crate::shared::Shared;
use crate::store::SLICE;

impl Shared {
    /// Drops values while the cache is over its budget. Returns whether to call again.
    pub(crate) fn evict(&self, keys: usize) -> bool {
        let mut cursors = self.cache_cursors.lock();
        let cursor = &mut cursors.evict;
        let mut left = keys;
        while left > 0 {
            let slice = left.min(SLICE);
            let mut guard = self.store.write();
            let store = &mut *guard;
            let budget = self.memory.cache_bytes();
            if store.cached_bytes <= budget {
                return false;
            }
            let flushed = store.tail.flushed_revision();
            store.is_cache_full = true;
            let (cached_bytes, reads) = (&mut store.cached_bytes, &store.recent_reads);
            let mut seen = 0;
            let mut last = None;
            let mut has_effect = false;
            let _ =
                store.index.for_each_range_mut(cursor.bound(), Bound::Unbounded, |key, entry| {
                    if entry.value.is_some()
                        && entry.newest.main <= flushed
                        && *cached_bytes > budget
                    {
                        // Spared once: the next round finds no mark, unless the value is read again.
                        if !reads.unmark(entry.newest) {
                            *cached_bytes -= entry.cached_bytes();
                            entry.value = None;
                        }
                        has_effect = true;
                    }
                    seen += 1;
                    if seen < slice {
                        return ControlFlow::Continue(());
                    }
                    last = Some(key.to_vec());
                    ControlFlow::Break(())
                });
            self.gauges.cached_bytes.store(store.cached_bytes, Ordering::Relaxed);
            cursor.has_effect |= has_effect;
            if !cursor.advance(last) {
                return false;
            }
            left -= slice;
        }
        true
    }

    /// Loads values until one does not fit. Returns whether to call again.
    pub(crate) fn warm(&self, keys: usize) -> Result<bool, Failure> {
        let mut cursors = self.cache_cursors.lock();
        let cursor = &mut cursors.warm;
        let mut left = keys;
        while left > 0 {
            let slice = left.min(SLICE);
            let mut is_full = false;
            let (missing, last, backend) = {
                let store = self.store.read();
                let mut free = self.memory.cache_bytes().saturating_sub(store.cached_bytes) as u64;
                let mut missing: Vec<(Vec<u8>, Version)> = Vec::new();
                let mut seen = 0;
                let mut last = None;
                let _ =
                    store.index.for_each_range(cursor.bound(), Bound::Unbounded, |key, entry| {
                        if entry.value.is_none() && entry.is_live() {
                            is_full = entry.newest.put_bytes() > free;
                            if is_full {
                                return ControlFlow::Break(());
                            }
                            free -= entry.newest.put_bytes();
                            missing.push((key.to_vec(), entry.newest));
                        }
                        seen += 1;
                        if seen < slice {
                            return ControlFlow::Continue(());
                        }
                        last = Some(key.to_vec());
                        ControlFlow::Break(())
                    });
                (missing, last, Arc::clone(&store.backend))
            };
            let record_keys: Vec<_> = missing
                .iter()
                .map(|(_, version)| RecordKey::new(version.revision(), false))
                .collect();
            let mut values: Vec<Option<Encoded>> = vec![None; missing.len()];
            backend.get_records(&record_keys, &mut |position, value| {
                values[position] = value.map(Encoded::from);
            })?;
            cursor.has_effect |= self.fill(missing, values, self.memory.cache_bytes());
            if is_full || !cursor.advance(last) {
                return Ok(false);
            }
            left -= slice;
        }
        Ok(true)
    }

    /// Takes values that were read from disk more than once. Eviction makes the room for them afterwards.
    pub(crate) fn cache_offered(&self) {
        let offered = self.recent_reads.take_offered();
        for slice in offered.chunks(SLICE) {
            let key = |record: &Encoded| {
                KeyValue::decode(record).map_or_else(Vec::new, |kv| kv.key.to_vec())
            };
            let keys = slice.iter().map(|(version, record)| (key(record), *version)).collect();
            let values = slice.iter().map(|(_, record)| Some(Arc::clone(record))).collect();
            self.fill(keys, values, usize::MAX);
        }
    }

    /// Stores loaded values in entries that did not change meanwhile, up to `cache_bytes` in all. Returns whether there
    /// were any.
    fn fill(
        &self,
        missing: Vec<(Vec<u8>, Version)>,
        values: Vec<Option<Encoded>>,
        cache_bytes: usize,
    ) -> bool {
        if missing.is_empty() {
            return false;
        }
        let mut store = self.store.write();
        let mut has_effect = false;
        for ((key, version), value) in missing.into_iter().zip(values) {
            let Some(value) = value else { continue };
            if store.cached_bytes.saturating_add(value.len()) > cache_bytes {
                break;
            }
            let bytes = value.len();
            let is_taken = store.index.upsert(&key, |slot| match slot {
                retcd_btree::Slot::Occupied(entry)
                    if entry.newest == version && entry.value.is_none() =>
                {
                    entry.value = Some(value);
                    true
                }
                _ => false,
            });
            if is_taken {
                store.cached_bytes += bytes;
                has_effect = true;
            }
        }
        self.gauges.cached_bytes.store(store.cached_bytes, Ordering::Relaxed);
        has_effect
    }
}
