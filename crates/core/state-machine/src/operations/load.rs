//! Builds the key index from the stored records, at a start.
//!
//! A member that runs within a memory limit must also start within it. So the records are read in
//! batches, and besides the index there are never more than three of those.
//!
//! Records are stored in revision order. Each batch is sorted by key, so that its inserts move
//! through the index once. With many records, the revisions are divided into *stripes*, which two
//! threads read and sort alternately. The calling thread inserts them in revision order.

use std::ops::{Bound, ControlFlow, Range};
use std::sync::mpsc::sync_channel;

use retcd_btree::Slot;
use retcd_mutants::{Mutant, is_on};

use crate::backend::{Backend, Failure};
use crate::lease::Lessor;
use crate::mvcc::index::{Entry, Index, Version};
use crate::mvcc::runs::{Runs, RunsBuilder};
use crate::mvcc::{KeyValue, RecordKey, Revision};
use crate::schema::Bucket;
use crate::store::Sizes;

/// Fewer records than this are read by the calling thread.
const THREADS_RECORDS_MIN: usize = 50_000;
const READERS: usize = 2;
/// With evenly spread revisions and usual keys, a stripe fits into one batch.
const STRIPES: i64 = 64;
/// The size of a batch, per stored record. The index takes at least 16 bytes per record.
const BATCH_BYTES_PER_RECORD: usize = 2;
const BATCH_BYTES_MIN: usize = 1 << 20;

/// The result of [`load`].
pub(crate) struct Loaded {
    pub(crate) index: Index,
    pub(crate) sizes: Sizes,
    pub(crate) runs: Runs,
    /// The main revision of the last record, or 0.
    pub(crate) revision: i64,
}

/// Reads all records, and attaches the keys to their leases. Values are left to later reads.
pub(crate) fn load(backend: &dyn Backend, lessor: &mut Lessor) -> Result<Loaded, Failure> {
    let count = backend.count(Bucket::Key)?;
    let stripes = if count < THREADS_RECORDS_MIN { vec![Stripe::ALL] } else { stripes(backend)? };
    let batch_bytes = BATCH_BYTES_MIN.max(count * BATCH_BYTES_PER_RECORD);
    let mut builder = Builder::default();
    read(backend, &stripes, batch_bytes, |batch| builder.insert(batch))?;
    Ok(builder.finish(lessor))
}

/// Passes the batches of all stripes to `visit`, in revision order.
fn read(
    backend: &dyn Backend,
    stripes: &[Stripe],
    batch_bytes: usize,
    mut visit: impl FnMut(&Batch),
) -> Result<(), Failure> {
    if let [only] = stripes {
        return only.batches(backend, batch_bytes).try_for_each(|it| it.map(|it| visit(&it)));
    }
    std::thread::scope(|scope| {
        let mut receivers = Vec::new();
        for reader in 0..READERS {
            let (sender, receiver) = sync_channel(0);
            let own = stripes.iter().skip(reader).step_by(READERS);
            let mut batches = own.flat_map(move |stripe| stripe.batches(backend, batch_bytes));
            std::thread::Builder::new()
                .spawn_scoped(scope, move || batches.try_for_each(|it| sender.send(it).ok()))
                .map_err(|error| Failure::because("a thread that reads the records", error))?;
            receivers.push(receiver);
        }
        for receiver in receivers.iter().cycle().take(stripes.len()) {
            loop {
                let batch = receiver.recv().expect("a reader sends all its stripes, or panics")?;
                visit(&batch);
                if batch.next.is_none() {
                    break;
                }
            }
        }
        Ok(())
    })
}

/// The records from one key of the bucket up to another.
struct Stripe {
    from: Vec<u8>,
    until: Option<Vec<u8>>,
}

impl Stripe {
    const ALL: Stripe = Stripe { from: Vec::new(), until: None };

    /// There is at least one batch. None follows an error.
    fn batches(
        &self,
        backend: &dyn Backend,
        batch_bytes: usize,
    ) -> impl Iterator<Item = Result<Batch, Failure>> {
        let mut from = Some(self.from.clone());
        std::iter::from_fn(move || {
            let batch = Batch::read(backend, &from.take()?, self.until.as_deref(), batch_bytes);
            from = batch.as_ref().ok().and_then(|batch| batch.next.clone());
            Some(batch)
        })
    }
}

/// Divides the whole bucket into stripes with equally many revisions.
fn stripes(backend: &dyn Backend) -> Result<Vec<Stripe>, Failure> {
    let at_or_after = |main: i64| -> Result<Option<i64>, Failure> {
        let mut found = None;
        backend.scan(Bucket::Key, &record_key(main), &mut |key, _| {
            found = RecordKey::decode(key).map(|(revision, _)| revision.main);
            ControlFlow::Break(())
        })?;
        // Only a damaged key is lower, and reading its stripe reports that.
        Ok(found.filter(|found| *found >= main))
    };
    let first = at_or_after(0)?.unwrap_or(0);
    // The last revision is in `last..end`.
    let (mut last, mut end) = (first, i64::MAX);
    while last < end - 1 {
        let between = last + (end - last) / 2;
        match at_or_after(between)? {
            Some(found) => last = found,
            None => end = between,
        }
    }
    let width = (last - first) / STRIPES;
    let boundary =
        |number| (1..STRIPES).contains(&number).then(|| record_key(first + number * width));
    let stripe = |at| Stripe { from: boundary(at).unwrap_or_default(), until: boundary(at + 1) };
    Ok((0..STRIPES).map(stripe).collect())
}

/// The lowest record key of a main revision.
fn record_key(main: i64) -> Vec<u8> {
    RecordKey::new(Revision::new(main, 0), false).as_bytes().to_vec()
}

/// One stored record, as the index needs it.
struct Row {
    /// The position in [`Batch::keys`].
    key: Range<usize>,
    version: Version,
    record_bytes: usize,
    create: i64,
    number: i64,
    lease: i64,
}

/// Adjacent records.
#[derive(Default)]
struct Batch {
    keys: Vec<u8>,
    /// In revision order.
    rows: Vec<Row>,
    /// The positions of the rows by key, and by revision within a key. The first field is scratch
    /// space of the sort.
    order: Vec<(u64, usize)>,
    /// The record key at which the stripe continues.
    next: Option<Vec<u8>>,
}

impl Batch {
    fn read(
        backend: &dyn Backend,
        from: &[u8],
        until: Option<&[u8]>,
        bytes_max: usize,
    ) -> Result<Self, Failure> {
        const ROW_BYTES: usize = size_of::<Row>() + size_of::<(u64, usize)>();
        let (mut batch, mut outcome) = (Batch::default(), Ok(()));
        backend.scan_heads(from, &mut |key, head, len| {
            if until.is_some_and(|until| key >= until) {
                return ControlFlow::Break(());
            }
            // A record that is out of order stays in this batch, so that `add` reports it.
            if batch.keys.len() + batch.rows.len() * ROW_BYTES >= bytes_max
                && RecordKey::decode(key).is_some_and(|(revision, _)| revision > batch.last())
            {
                batch.next = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            outcome = batch.add(key, head, len);
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        outcome?;
        batch.sort();
        Ok(batch)
    }

    fn last(&self) -> Revision {
        self.rows.last().map_or_default(|row| row.version.revision())
    }

    fn key(&self, position: usize) -> &[u8] {
        &self.keys[self.rows[position].key.clone()]
    }

    /// `head` is the record, perhaps without its value, and `len` is its full length.
    fn add(&mut self, record_key: &[u8], head: &[u8], len: usize) -> Result<(), Failure> {
        let Some((revision, is_tombstone)) = RecordKey::decode(record_key) else {
            return Err(Failure::new("a key of bucket `key` is no revision"));
        };
        let damaged = |what: &str| {
            Err(Failure::new(format!(
                "the record of revision {}.{} {what}",
                revision.main, revision.sub
            )))
        };
        if revision <= self.last() {
            return damaged("is out of order");
        }
        let Some(kv) = KeyValue::decode(head) else { return damaged("is no key-value message") };
        // A restore that moves the revision on leaves an empty record at the new one.
        if !is_tombstone && len > 0 && kv.mod_revision != revision.main {
            return damaged("names another revision");
        }
        if u32::try_from(revision.sub).is_err() {
            return damaged("has too large a sub revision");
        }
        if u32::try_from(kv.key.len()).is_err() {
            return damaged("has too long a key");
        }
        let key_start = self.keys.len();
        self.keys.extend_from_slice(kv.key);
        self.rows.push(Row {
            key: key_start..self.keys.len(),
            version: Version::new(revision, is_tombstone, len),
            record_bytes: len,
            create: kv.create_revision,
            number: kv.version,
            lease: kv.lease,
        });
        Ok(())
    }

    /// Takes eight bytes of the keys at a time, and the next eight only where those are equal.
    /// Comparing whole keys would wait for main memory at each comparison, and Kubernetes' keys
    /// have long parts in common.
    fn sort(&mut self) {
        let mut order: Vec<_> = (0..self.rows.len()).map(|position| (0, position)).collect();
        // Rows whose keys begin with the same bytes, if zeros follow each key, and the number of
        // these bytes.
        let mut groups = vec![(&mut order[..], 0)];
        while let Some((group, known)) = groups.pop() {
            let mut longest = 0;
            for (next_bytes, position) in &mut *group {
                let key = self.key(*position);
                *next_bytes = head(key.get(known..).unwrap_or_default());
                longest = longest.max(key.len());
            }
            group.sort_unstable();
            for equal in group.chunk_by_mut(|a, b| a.0 == b.0).filter(|equal| equal.len() > 1) {
                if longest > known + 8 {
                    groups.push((equal, known + 8));
                } else {
                    equal.sort_unstable_by_key(|&(_, at)| (self.key(at).len(), at));
                }
            }
        }
        self.order = order;
    }
}

/// The first eight bytes of a key, padded with zeros, as a number with the same order.
fn head(key: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    let len = key.len().min(8);
    bytes[..len].copy_from_slice(&key[..len]);
    u64::from_be_bytes(bytes)
}

#[derive(Default)]
struct Builder {
    index: Index,
    sizes: Sizes,
    runs: RunsBuilder,
    revision: i64,
}

impl Builder {
    fn insert(&mut self, batch: &Batch) {
        for row in &batch.rows {
            self.sizes.records += 1;
            // As `Version::put_bytes` counts an empty record.
            self.sizes.bytes += row.record_bytes.max(1) as u64;
            self.runs.push(row.version, row.record_bytes);
            self.revision = row.version.main;
        }
        for versions in batch.order.chunk_by(|a, b| batch.key(a.1) == batch.key(b.1)) {
            let mut rows = versions.iter().map(|(_, position)| &batch.rows[*position]);
            let restore = |entry: &mut Entry, row: &Row| {
                entry.restore(row.version, row.create, row.number, row.lease);
            };
            self.index.upsert(batch.key(versions[0].1), |slot| match slot {
                Slot::Occupied(entry) => rows.for_each(|row| restore(entry, row)),
                Slot::Vacant(place) => {
                    let first = rows.next().expect("a chunk is not empty");
                    let mut entry = Entry::new(first.version, first.create, first.number, None);
                    entry.set_lease(first.lease);
                    rows.for_each(|row| restore(&mut entry, row));
                    place.insert(entry);
                }
            });
        }
    }

    fn finish(self, lessor: &mut Lessor) -> Loaded {
        let Builder { index, mut sizes, mut runs, revision } = self;
        let mut cursor = index.cursor(Bound::Unbounded, Bound::Unbounded);
        while let Some((key, entry)) = cursor.next() {
            sizes.live_bytes += entry.newest.put_bytes();
            sizes.key_bytes += key.len() as u64;
            if !entry.is_live() || entry.before(entry.newest).is_some() {
                entry.versions_after(Revision::default()).for_each(|it| runs.exclude(it));
            }
            let is_attached = entry.is_live() && entry.lease() != 0;
            if is_attached && !is_on(Mutant::LeaseForgetsKeys) && !lessor.attach(entry.lease(), key)
            {
                tracing::warn!(lease = entry.lease(), "a key names a lease that does not exist");
            }
        }
        Loaded { index, sizes, runs: runs.finish(), revision }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use crate::backend::{self, Change, MemoryBackend};
    use crate::operations::load::*;

    /// Stores each key at its revision.
    fn backend_with<'a>(records: impl Iterator<Item = (Revision, &'a str)>) -> MemoryBackend {
        let changes = records.map(|(revision, key)| {
            let kv = KeyValue {
                key: key.as_bytes(),
                mod_revision: revision.main,
                ..KeyValue::default()
            };
            let key = RecordKey::new(revision, false).as_bytes().to_vec();
            Change {
                bucket: Bucket::Key,
                key,
                value: Some(kv.to_encoded(&mut Vec::new()).to_vec()),
            }
        });
        let backend = MemoryBackend::new();
        backend
            .commit(&backend::Batch { changes: changes.collect(), ..Default::default() })
            .unwrap();
        backend
    }

    proptest! {
        #[test]
        fn batches_and_stripes_of_any_size_give_the_same_index(
            // Steps between the revisions: within a transaction, compacted ones, and a restore.
            writes in prop::collection::vec(
                ("(/registry/pods/)?(a{7})?[\\x00a]{0,4}", prop::sample::select(&[0, 1, 1, 9, 1 << 40][..])),
                0..90,
            ),
            batch_bytes in 1..2000_usize,
            has_stripes: bool,
        ) {
            let (mut revision, mut records) = (Revision::new(2, 0), Vec::new());
            let mut expected = BTreeMap::<_, Vec<_>>::new();
            for (key, step) in &writes {
                let sub = if *step == 0 { revision.sub + 1 } else { 0 };
                revision = Revision::new(revision.main + step, sub);
                records.push((revision, key.as_str()));
                expected.entry(key.as_bytes().to_vec()).or_default().push(revision);
            }
            let backend = backend_with(records.into_iter());
            let stripes = if has_stripes { stripes(&backend).unwrap() } else { vec![Stripe::ALL] };
            let mut builder = Builder::default();
            read(&backend, &stripes, batch_bytes, |batch| builder.insert(batch)).unwrap();

            let mut found = BTreeMap::new();
            let mut cursor = builder.index.cursor(Bound::Unbounded, Bound::Unbounded);
            while let Some((key, entry)) = cursor.next() {
                let versions = entry.versions_after(Revision::default()).map(Version::revision);
                found.insert(key.to_vec(), versions.collect::<Vec<_>>());
            }
            prop_assert_eq!(found, expected);
            prop_assert_eq!(builder.sizes.records, writes.len() as u64);
        }
    }

    #[test]
    fn a_batch_stays_within_its_size_in_a_large_transaction() {
        let backend = backend_with((0..1000).map(|sub| (Revision::new(2, sub), "key")));
        read(&backend, &[Stripe::ALL], 1000, |batch| assert!(batch.rows.len() < 20)).unwrap();
    }

    #[test]
    fn a_damaged_record_ends_all_readers() {
        for key in [b"no revision".to_vec(), record_key(500), record_key(-1)] {
            let backend = backend_with((2..1000).map(|main| (Revision::new(main, 0), "key")));
            let changes = vec![Change { bucket: Bucket::Key, key, value: Some(vec![0xff]) }];
            backend.commit(&backend::Batch { changes, ..Default::default() }).unwrap();
            assert!(read(&backend, &stripes(&backend).unwrap(), 100, |_| {}).is_err());
        }
    }
}
