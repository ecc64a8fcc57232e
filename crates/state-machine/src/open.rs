//! Start: reads the state from a backend and builds the key index.
//!
//! Records are stored in revision order, but the index is built in key order. So the scan collects rows, which are
//! sorted by key and then merged, key by key, into entries. The sort takes eight bytes of the keys at a time, and the next
//! eight only where those are equal: comparing whole keys would wait for main memory at each comparison, and Kubernetes' keys
//! have long parts in common.
//!
//! With many records, two threads read the older and the newer half of the revisions: at a start no other work needs the
//! cores. The result is the same.

use std::ops::ControlFlow;
use std::sync::Arc;

use prost::Message;
use retcd_api::etcdserverpb::{AlarmMember, AlarmType};
use retcd_api::leasepb;
use retcd_mutants::{Mutant, is_on};

use crate::alarm::Alarms;
use crate::auth::Auth;
use crate::backend::{Backend, Failure};
use crate::backup::Backup;
use crate::cluster::Cluster;
use crate::flush::Pending;
use crate::history::HistoryRecord;
use crate::lease::Lessor;
use crate::limits::LimitTable;
use crate::mvcc::index::{Entry, Index, Version};
use crate::mvcc::runs::{Runs, RunsBuilder};
use crate::mvcc::tail::Tail;
use crate::mvcc::{Compactions, KeyValue, RecordKey, Revision};
use crate::recent_reads::RecentReads;
use crate::rules::Levels;
use crate::schema::{Bucket, meta, parse_conf_state, parse_number};
use crate::stamps;
use crate::store::{Sizes, Store, Tally};

/// Reads everything. The leases go to `lessor`, with their keys.
pub(crate) fn open(
    backend: Arc<dyn Backend>,
    lessor: &mut Lessor,
    recent_reads: Arc<RecentReads>,
    holds_keys: bool,
) -> Result<Store, Failure> {
    let rows = Rows::read(&*backend)?;
    let finished = compact_revision(&*backend, meta::FINISHED_COMPACT_REVISION)?;
    let scheduled = compact_revision(&*backend, meta::SCHEDULED_COMPACT_REVISION)?;
    let compacted = finished.max(scheduled);
    // The newest records may have been compacted away, and then the compaction is what remains of their revision.
    let revision = rows.last().main.max(compacted).max(1);

    lessor.restore(stored_leases(&*backend)?);
    let (index, sizes, runs) = rows.into_index(lessor);

    let mut compactions = Compactions::new(finished, runs);
    if scheduled > finished {
        compactions.resume(scheduled);
    }
    let applied_index = number(&*backend, meta::CONSISTENT_INDEX)?;
    let counted = if is_on(Mutant::ForgetLimitUse) { &Index::default() } else { &index };
    let limits = LimitTable::new(&LimitTable::read(&*backend)?, &LimitTable::default(), counted);
    let conf_state = backend.get(Bucket::Meta, meta::CONF_STATE)?;
    let conf_state = conf_state.map(|json| parse_conf_state(&json)).transpose()?;
    let mut cluster = stored_cluster(&*backend, applied_index)?;
    let mut pending = Pending::new(applied_index);
    if let Some(conf_state) = conf_state.as_ref().filter(|it| !it.voters.is_empty()) {
        cluster.follow(conf_state).into_iter().for_each(|change| pending.push(change));
    }
    let applied_term = number(&*backend, meta::TERM)?;
    // A log begins with one entry of term 1 per member.
    let is_at_start = applied_term == 1 && applied_index <= cluster.members().count() as u64;
    let start_revision = is_at_start.then_some(revision);
    let (mut history, mut change) = HistoryRecord::open(&*backend, holds_keys, start_revision)?;
    let alarms = stored_alarms(&*backend)?;
    if is_at_start {
        let members = alarms.list(AlarmType::Nospace).into_iter().map(|alarm| alarm.member_id);
        change = history.set_restored_alarms(members).or(change);
    }
    if let Some(change) = change {
        pending.push(change);
    }
    Ok(Store {
        history: history.into(),
        limits: Arc::new(limits),
        stamps: stamps::Unflushed::default(),
        index,
        tail: Tail::new(revision),
        pending,
        revision,
        newest: revision,
        compacted,
        compactions,
        applied_index,
        applied_term,
        conf_state,
        stored_etcd_release: number(&*backend, meta::ETCD_RELEASE)?,
        cluster: cluster.into(),
        alarms: alarms.into(),
        auth: stored_auth(&*backend)?.into(),
        cached_bytes: 0,
        recent_reads,
        is_cache_full: false,
        scratch: Vec::new(),
        tally: Tally::default(),
        sizes,
        generation: 0,
        backend,
    })
}

/// One stored record, as the index needs it. There may be many millions of them at once, so every byte counts.
struct Row {
    /// Position of the key in the buffer of all keys. The key ends where that of the next row starts.
    key_start: usize,
    version: Version,
    create: i64,
    number: i64,
    lease: i64,
}

/// The rows of a range of revisions.
#[derive(Default)]
struct Half {
    keys: Vec<u8>,
    all: Vec<Row>,
    bytes: u64,
    last: Revision,
    runs: RunsBuilder,
}

impl Half {
    /// Reads the records from main revision `from` on, up to but without `until`.
    fn read(
        backend: &dyn Backend,
        from: i64,
        until: Option<i64>,
        capacity: usize,
    ) -> Result<Self, Failure> {
        let until = until.map(record_key);
        let from = if from == 0 { Vec::new() } else { record_key(from) };
        let mut rows = Half { all: Vec::with_capacity(capacity), ..Half::default() };
        let mut outcome = Ok(());
        backend.scan_heads(&from, &mut |key, head, len| {
            if until.as_ref().is_some_and(|until| key >= until.as_slice()) {
                return ControlFlow::Break(());
            }
            outcome = rows.add(key, head, len);
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        outcome.map(|()| rows)
    }

    /// `head`: the record, perhaps without its value; `len`: its length with it.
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
        if revision <= self.last {
            return damaged("is out of order");
        }
        self.last = revision;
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
        // As [`Version::put_bytes`] counts an empty record.
        self.bytes += len.max(1) as u64;
        let version = Version::new(revision, is_tombstone, len);
        self.runs.push(version, len);
        self.all.push(Row {
            key_start,
            version,
            create: kv.create_revision,
            number: kv.version,
            lease: kv.lease,
        });
        Ok(())
    }
}

/// The older and the newer half of the rows. They are not joined, because that copy would raise the peak memory of a start.
#[derive(Default)]
struct Rows([Half; 2]);

impl Rows {
    /// Reads all records, but keeps no values: later reads, or warming the cache, load them.
    fn read(backend: &dyn Backend) -> Result<Self, Failure> {
        let count = backend.count(Bucket::Key)?;
        let middle = if count < TWO_THREADS_MIN { None } else { middle_revision(backend)? };
        let Some(middle) = middle else {
            return Ok(Rows([Half::read(backend, 0, None, count)?, Half::default()]));
        };
        let (older, newer) = std::thread::scope(|scope| {
            let newer = scope.spawn(|| Half::read(backend, middle, None, count));
            (Half::read(backend, 0, Some(middle), count), newer.join())
        });
        let newer =
            newer.map_err(|_| Failure::new("the thread that reads half of the records"))??;
        Ok(Rows([older?, newer]))
    }

    fn len(&self) -> usize {
        self.0.iter().map(|half| half.all.len()).sum()
    }

    fn last(&self) -> Revision {
        self.0[0].last.max(self.0[1].last)
    }

    /// The key and the row at a position in revision order.
    fn get(&self, position: usize) -> (&[u8], &Row) {
        let split = self.0[0].all.len();
        let number = usize::from(position >= split);
        let half = &self.0[number];
        let rows = &half.all[position - number * split..];
        let key_end = rows.get(1).map_or(half.keys.len(), |next| next.key_start);
        (&half.keys[rows[0].key_start..key_end], &rows[0])
    }

    /// Builds the index, counts records and bytes, finds the runs, and attaches keys to their leases.
    fn into_index(self, lessor: &mut Lessor) -> (Index, Sizes, Runs) {
        let bytes = self.0.iter().map(|half| half.bytes).sum();
        let mut sizes = Sizes { records: self.len() as u64, bytes, live_bytes: 0 };
        let order = self.sorted();
        let mut order = order.into_iter().map(|position| (position, self.get(position))).peekable();
        let mut has_history = vec![false; self.len()];
        // The versions of one key are adjacent, oldest first, and become one entry.
        let entries = std::iter::from_fn(|| {
            let (oldest, (key, first)) = order.next()?;
            let mut entry = Entry::new(first.version, first.create, first.number, None);
            entry.set_lease(first.lease);
            while let Some((position, (_, row))) = order.next_if(|(_, (next, _))| *next == key) {
                has_history[position] = true;
                entry.restore(row.version, row.create, row.number, row.lease);
            }
            if entry.newest != first.version || !entry.is_live() {
                has_history[oldest] = true;
            }
            sizes.live_bytes += entry.newest.put_bytes();
            let is_attached = entry.is_live() && entry.lease() != 0;
            if is_attached && !is_on(Mutant::LeaseForgetsKeys) && !lessor.attach(entry.lease(), key)
            {
                tracing::warn!(lease = entry.lease(), "a key names a lease that does not exist");
            }
            Some((key, entry))
        });
        let index = Index::from_sorted(entries);
        let [mut runs, newer] = self.0.map(|half| half.runs);
        runs.append(newer);
        (index, sizes, runs.finish(&has_history))
    }

    /// The positions of all rows by key, and by revision within a key.
    fn sorted(&self) -> Vec<usize> {
        let key = |position: usize| self.get(position).0;
        let mut order: Vec<(u64, usize)> = (0..self.len()).map(|position| (0, position)).collect();
        // Rows whose keys begin with the same bytes, if zeros follow each key, and the number of these bytes.
        let mut runs = vec![(&mut order[..], 0)];
        while let Some((run, known)) = runs.pop() {
            let mut longest = 0;
            for (next_bytes, position) in &mut *run {
                let key = key(*position);
                *next_bytes = head(key.get(known..).unwrap_or_default());
                longest = longest.max(key.len());
            }
            run.sort_unstable();
            for equal in run.chunk_by_mut(|a, b| a.0 == b.0).filter(|equal| equal.len() > 1) {
                if longest > known + 8 {
                    runs.push((equal, known + 8));
                } else {
                    equal.sort_unstable_by_key(|(_, position)| (key(*position).len(), *position));
                }
            }
        }
        order.into_iter().map(|(_, position)| position).collect()
    }
}

/// Fewer records than this are read by one thread.
const TWO_THREADS_MIN: usize = 50_000;

/// A revision with about as many revisions before as after it.
fn middle_revision(backend: &dyn Backend) -> Result<Option<i64>, Failure> {
    let at_or_after = |main: i64| -> Result<Option<i64>, Failure> {
        let mut found = None;
        backend.scan(Bucket::Key, &record_key(main), &mut |key, _| {
            found = RecordKey::decode(key).map(|(revision, _)| revision.main);
            ControlFlow::Break(())
        })?;
        Ok(found)
    };
    let Some(first) = at_or_after(0)? else { return Ok(None) };
    // The last revision is in `first..end`.
    let mut step = 1;
    while at_or_after(first.saturating_add(step))?.is_some() {
        step = step.saturating_mul(2);
        if step == i64::MAX {
            return Ok(None);
        }
    }
    let (mut last, mut end) = (first, first.saturating_add(step));
    while last + 1 < end {
        let between = last + (end - last) / 2;
        match at_or_after(between)? {
            Some(found) => last = found,
            None => end = between,
        }
    }
    Ok(Some(first + (last - first) / 2))
}

/// The lowest record key of a main revision.
fn record_key(main: i64) -> Vec<u8> {
    RecordKey::new(Revision::new(main, 0), false).as_bytes().to_vec()
}

/// The first eight bytes of a key as a number with the same order; shorter keys are filled up with zeros.
fn head(key: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    let len = key.len().min(8);
    bytes[..len].copy_from_slice(&key[..len]);
    u64::from_be_bytes(bytes)
}

fn compact_revision(backend: &dyn Backend, key: &[u8]) -> Result<i64, Failure> {
    let Some(bytes) = backend.get(Bucket::Meta, key)? else { return Ok(-1) };
    match RecordKey::decode(&bytes) {
        Some((revision, _)) => Ok(revision.main),
        None => Err(Failure::new("a compaction revision in bucket `meta` is no revision")),
    }
}

fn number(backend: &dyn Backend, key: &[u8]) -> Result<u64, Failure> {
    backend.get(Bucket::Meta, key)?.map_or(Ok(0), |value| parse_number(&value))
}

fn stored_leases(backend: &dyn Backend) -> Result<Vec<leasepb::Lease>, Failure> {
    let mut leases = Vec::new();
    for_each_entry(backend, Bucket::Lease, |_, value| {
        leases.push(
            leasepb::Lease::decode(value)
                .map_err(|error| Failure::because("a stored lease", error))?,
        );
        Ok(())
    })?;
    Ok(leases)
}

fn stored_alarms(backend: &dyn Backend) -> Result<Alarms, Failure> {
    let mut alarms = Alarms::default();
    for_each_entry(backend, Bucket::Alarm, |key, _| {
        alarms.restore(
            &AlarmMember::decode(key).map_err(|error| Failure::because("a stored alarm", error))?,
        );
        Ok(())
    })?;
    Ok(alarms)
}

fn stored_auth(backend: &dyn Backend) -> Result<Auth, Failure> {
    let mut auth = Auth::default();
    for bucket in [Bucket::Auth, Bucket::AuthUsers, Bucket::AuthRoles] {
        for_each_entry(backend, bucket, |key, value| auth.restore(bucket, key, value))?;
    }
    auth.restored();
    Ok(auth)
}

fn stored_cluster(backend: &dyn Backend, applied_index: u64) -> Result<Cluster, Failure> {
    let mut cluster = Cluster::new(Levels::read(backend, applied_index)?, Backup::read(backend)?);
    for bucket in [Bucket::Members, Bucket::MembersRemoved, Bucket::Cluster] {
        for_each_entry(backend, bucket, |key, value| cluster.restore(bucket, key, value))?;
    }
    Ok(cluster)
}

fn for_each_entry(
    backend: &dyn Backend,
    bucket: Bucket,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut outcome = Ok(());
    backend.scan(bucket, &[], &mut |key, value| {
        outcome = visit(key, value);
        if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::{Batch, Change, MemoryBackend};

    #[test]
    fn halves_read_at_the_same_time_are_the_whole() {
        let backend = MemoryBackend::new();
        let count = i64::try_from(TWO_THREADS_MIN).unwrap() + 11;
        // Revisions with gaps, as a compaction leaves them, and keys in another order.
        let records = (1..=count).map(|number| {
            let main = number + 9 * (number / 1000);
            let kv = retcd_api::mvccpb::KeyValue {
                key: format!("key-{:08}", (number * 7919) % 30_011).into(),
                create_revision: main,
                mod_revision: main,
                version: 1,
                ..Default::default()
            };
            Change { bucket: Bucket::Key, key: record_key(main), value: Some(kv.encode_to_vec()) }
        });
        backend.commit(&Batch { changes: records.collect(), ..Batch::default() }).unwrap();
        let whole = Rows([Half::read(&backend, 0, None, 0).unwrap(), Half::default()]);
        let halves = Rows::read(&backend).unwrap();
        assert_eq!((halves.len(), halves.last()), (whole.len(), whole.last()));
        assert!((0..whole.len()).all(|position| halves.get(position).0 == whole.get(position).0));
        let order = halves.sorted();
        assert!(order.is_sorted_by_key(|&position| (whole.get(position).0, position)));
        let middle = middle_revision(&backend).unwrap().unwrap();
        assert!((count / 3..count).contains(&middle), "{middle}");
    }

    proptest::proptest! {
        #[test]
        fn rows_are_sorted_by_key_and_revision(
            keys in proptest::collection::vec("(/registry/pods/)?(a{7})?[\\x00a]{0,4}", 0..60),
        ) {
            let mut rows = Rows::default();
            for (key, main) in keys.iter().zip(1..) {
                let kv = KeyValue { key: key.as_bytes(), mod_revision: main, ..KeyValue::default() };
                let record = kv.to_encoded(&mut Vec::new());
                rows.0[usize::from(main > 30)].add(&record_key(main), &record, record.len()).unwrap();
            }
            let mut expected: Vec<usize> = (0..keys.len()).collect();
            expected.sort_by_key(|position| &keys[*position]);
            proptest::prop_assert_eq!(rows.sorted(), expected);
        }
    }

    #[test]
    fn heads_order_as_keys_do() {
        let keys: [&[u8]; 5] = [b"", b"a", b"ab", b"b", b"bbbbbbbbbbbbbbbbb"];
        assert!(keys.windows(2).all(|pair| head(pair[0]) < head(pair[1])));
        assert_eq!(head(b"a"), head(b"a\0"));
    }
}
