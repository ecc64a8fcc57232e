//! [`LimitTable`]: all limits, and which of them apply to a call.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use retcd_api::prefix_end;
use retcd_api::retcdpb::{self, Amounts, LimitUse, StoredLimits};
use smallvec::SmallVec;

use super::meter::{Meter, Refusal};
use super::{Call, Exceeded};
use crate::backend::{Backend, Change, Failure};
use crate::mvcc::index::Index;
use crate::schema::{Bucket, meta};

/// What a limit is for. Limits are kept in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject<'a> {
    Prefix(&'a [u8]),
    User(&'a str),
}

impl<'a> Subject<'a> {
    pub fn of(limit: &'a retcdpb::Limit) -> Self {
        if limit.user.is_empty() {
            Subject::Prefix(&limit.prefix)
        } else {
            Subject::User(&limit.user)
        }
    }
}

impl fmt::Display for Subject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Prefix(prefix) => write!(f, "prefix {:?}", String::from_utf8_lossy(prefix)),
            Subject::User(user) => write!(f, "user {user:?}"),
        }
    }
}

/// Each amount with its name.
pub fn amounts(of: &mut Amounts) -> [(&'static str, &mut i64); 6] {
    let Amounts { writes, reads, throughput, watches, keys, bytes } = of;
    [
        ("writes", writes),
        ("reads", reads),
        ("throughput", throughput),
        ("watches", watches),
        ("keys", keys),
        ("bytes", bytes),
    ]
}

/// The limits of one call. They are few, and need no allocation.
pub type CallLimits<'a> = SmallVec<&'a Arc<Limit>, 4>;

/// One limit, with its use at this member.
#[derive(Debug)]
pub struct Limit {
    pub(crate) setting: retcdpb::Limit,
    pub(crate) allowed: Amounts,
    /// The position of the longest other prefix that this one begins with.
    outer: Option<usize>,
    /// These begin with 0 in each table: those who have watches count them again.
    watches: AtomicI64,
    pub(crate) used: Arc<Used>,
}

/// What the next table takes over.
#[derive(Debug, Default)]
pub(crate) struct Used {
    meter: Mutex<Meter>,
    /// Only the writer of the state changes these two.
    pub(crate) keys: AtomicI64,
    pub(crate) bytes: AtomicI64,
    /// The keys and bytes after the last complete entry.
    pub(crate) published: Mutex<(i64, i64)>,
    refused: AtomicI64,
}

impl Limit {
    /// Shows the current keys and bytes in reports. To be called at the end of an entry.
    pub(crate) fn publish_usage(&self) {
        let used = &self.used;
        *used.published.lock() = (used.keys.load(Relaxed), used.bytes.load(Relaxed));
    }

    pub fn subject(&self) -> Subject<'_> {
        Subject::of(&self.setting)
    }

    #[inline]
    pub(crate) fn has_capacity(&self) -> bool {
        self.setting.user.is_empty() && (self.allowed.keys > 0 || self.allowed.bytes > 0)
    }

    /// Rates are counted only if one of them is limited.
    #[inline]
    fn meter(&self) -> Option<MutexGuard<'_, Meter>> {
        let Amounts { writes, reads, throughput, .. } = self.allowed;
        (writes > 0 || reads > 0 || throughput > 0).then(|| self.used.meter.lock())
    }

    pub(crate) fn exceeded(&self, allowed: String, when: String) -> Exceeded {
        Exceeded { limit: self.setting.clone().into(), allowed, when }
    }

    #[cold]
    fn refused(&self, refusal: &Refusal) -> Exceeded {
        let millis = refusal.wait.as_micros().div_ceil(1000);
        self.exceeded(
            format!("{} {} a second", refusal.per_second, refusal.unit),
            format!("in {millis}ms"),
        )
    }

    /// Counts the response to a call in the throughput.
    pub fn add_response(&self, call: Call, bytes: u64, now: Duration) {
        if let Some(mut meter) = self.meter() {
            meter.add_response(&self.allowed, call, bytes, now);
        }
    }

    /// The time until the throughput allows the next response of a stream.
    pub fn response_delay(&self, now: Duration) -> Duration {
        self.meter().map_or(Duration::ZERO, |meter| meter.response_delay(now))
    }

    pub(crate) fn add_remote_write(&self, bytes: u64, now: Duration) {
        if let Some(mut meter) = self.meter() {
            meter.add_remote(&self.allowed, bytes, now);
        }
    }

    pub fn report(&self, now: Duration) -> LimitUse {
        let [writes, reads, throughput] = self.meter().map_or([0; 3], |meter| meter.rates(now));
        let (keys, bytes) = if self.has_capacity() { *self.used.published.lock() } else { (0, 0) };
        let used =
            Amounts { writes, reads, throughput, watches: self.watches.load(Relaxed), keys, bytes };
        LimitUse {
            limit: Some(self.setting.clone()),
            used: Some(used),
            refused: self.used.refused.load(Relaxed),
        }
    }
}

/// All limits. A change makes a new table.
#[derive(Debug, Default)]
pub struct LimitTable {
    /// See [`StoredLimits`].
    version: u64,
    /// In the order of their subjects.
    limits: Vec<Arc<Limit>>,
    /// How many of them are prefixes.
    prefixes: usize,
    has_capacity: bool,
    has_throughput: bool,
}

impl LimitTable {
    /// Takes over what was used of the limits of `before`. Walks the keys of prefixes that had no capacity there.
    pub(crate) fn new(stored: &StoredLimits, before: &LimitTable, index: &Index) -> Self {
        let by_subject: BTreeMap<_, _> =
            stored.limits.iter().map(|limit| (Subject::of(limit), limit)).collect();
        let mut table = LimitTable { version: stored.version, ..LimitTable::default() };
        for (subject, setting) in by_subject {
            let (old, allowed) = (before.find(subject), setting.allowed.unwrap_or_default());
            let outer = match subject {
                Subject::Prefix(prefix) => table.positions(prefix).next(),
                Subject::User(_) => None,
            };
            let used = old.map_or_default(|old| old.used.clone());
            if old.is_some_and(|old| old.allowed != allowed) {
                used.meter.lock().forgive();
            }
            let limit = Limit {
                setting: setting.clone(),
                allowed,
                outer,
                watches: AtomicI64::new(0),
                used,
            };
            if limit.has_capacity() && !old.is_some_and(Limit::has_capacity) {
                count_all(&limit, index);
            }
            table.prefixes += usize::from(setting.user.is_empty());
            table.has_capacity |= limit.has_capacity();
            table.has_throughput |= allowed.throughput > 0;
            table.limits.push(Arc::new(limit));
        }
        table
    }

    pub(crate) fn read(backend: &dyn Backend) -> Result<StoredLimits, Failure> {
        let stored = backend.get(Bucket::Meta, meta::LIMITS)?.unwrap_or_default();
        StoredLimits::decode(&*stored).map_err(|error| Failure::because("the stored limits", error))
    }

    pub(crate) fn change(&self) -> Change {
        let value = (!self.is_empty()).then(|| self.stored().encode_to_vec());
        Change { bucket: Bucket::Meta, key: meta::LIMITS.to_vec(), value }
    }

    pub fn stored(&self) -> StoredLimits {
        let limits = self.limits.iter().map(|limit| limit.setting.clone()).collect();
        StoredLimits { version: self.version, limits }
    }

    /// 0 while the limits are not agreed, and without any.
    pub fn version(&self) -> u64 {
        self.version
    }

    pub fn is_empty(&self) -> bool {
        self.limits.is_empty()
    }

    pub fn all(&self) -> &[Arc<Limit>] {
        &self.limits
    }

    pub fn has_prefixes(&self) -> bool {
        self.prefixes > 0
    }

    /// A client of this member gets this refusal.
    pub fn count_refusal(&self, exceeded: &Exceeded) {
        if let Some(limit) = self.find(Subject::of(&exceeded.limit)) {
            limit.used.refused.fetch_add(1, Relaxed);
        }
    }

    /// Whether the keys or bytes of some prefix are limited.
    pub fn has_capacity(&self) -> bool {
        self.has_capacity
    }

    /// Whether some throughput is limited.
    pub fn has_throughput(&self) -> bool {
        self.has_throughput
    }

    fn find(&self, subject: Subject<'_>) -> Option<&Limit> {
        let at = self.limits.binary_search_by(|limit| limit.subject().cmp(&subject)).ok()?;
        Some(&self.limits[at])
    }

    /// The limit of the user, certificate or address with this name.
    #[inline]
    pub fn of_author(&self, name: &[u8]) -> Option<&Arc<Limit>> {
        let users = &self.limits[self.prefixes..];
        Some(&users[users.binary_search_by(|limit| limit.setting.user.as_bytes().cmp(name)).ok()?])
    }

    /// The limits of all prefixes of a key.
    #[inline]
    pub fn of_key<'a>(&'a self, key: &[u8]) -> impl Iterator<Item = &'a Arc<Limit>> {
        self.positions(key).map(|at| &self.limits[at])
    }

    /// Every prefix of a key is one of the last prefix that is not behind the key.
    #[inline]
    fn positions(&self, key: &[u8]) -> impl Iterator<Item = usize> {
        let prefixes = &self.limits[..self.prefixes];
        let outwards = |from| std::iter::successors(from, |at: &usize| prefixes[*at].outer);
        // The first one is not compared: if it is behind the key, it is no prefix of it either.
        let last = prefixes
            .get(1..)
            .map(|rest| rest.partition_point(|limit| *limit.setting.prefix <= *key));
        outwards(outwards(last).find(|at| key.starts_with(&prefixes[*at].setting.prefix)))
    }

    /// The limits of a call: that of its author, then those of the prefixes of any of its keys, each once.
    #[inline]
    pub fn of_call<'k>(
        &self,
        author: &[u8],
        keys: impl IntoIterator<Item = &'k [u8]>,
    ) -> CallLimits<'_> {
        let mut found = CallLimits::new();
        if let Some(limit) = self.of_author(author) {
            found.push(limit);
        }
        for key in keys {
            for limit in self.of_key(key) {
                if !found.iter().any(|other| std::ptr::eq(*other, limit)) {
                    found.push(limit);
                }
            }
        }
        found
    }

    /// Counts a call in all of these limits, or in none. `now` is asked only for rates.
    ///
    /// # Errors
    /// It exceeds a rate.
    #[inline]
    pub fn admit(
        limits: &[&Arc<Limit>],
        call: Call,
        now: impl Fn() -> Duration,
    ) -> Result<(), Exceeded> {
        for (passed, limit) in limits.iter().enumerate() {
            let taken = limit.meter().map(|mut meter| meter.take(&limit.allowed, call, now()));
            if let Some(Err(refusal)) = taken {
                for earlier in &limits[..passed] {
                    if let Some(mut meter) = earlier.meter() {
                        meter.give_back(&earlier.allowed, call);
                    }
                }
                return Err(limit.refused(&refusal));
            }
        }
        Ok(())
    }

    /// Counts a new watch that begins at `key`.
    ///
    /// # Errors
    /// There are too many. It is not counted then.
    pub fn admit_watch(&self, author: &[u8], key: &[u8]) -> Result<(), Exceeded> {
        self.count_watch(author, key, 1);
        let is_over =
            |limit: &&Arc<Limit>| (1..limit.watches.load(Relaxed)).contains(&limit.allowed.watches);
        let Some(limit) = self.of_key(key).chain(self.of_author(author)).find(is_over) else {
            return Ok(());
        };
        self.count_watch(author, key, -1);
        Err(limit.exceeded(
            format!("{} open watches", limit.allowed.watches),
            "when one has ended".to_owned(),
        ))
    }

    /// Counts a watch that is open (1), or has ended (-1).
    pub fn count_watch(&self, author: &[u8], key: &[u8], change: i64) {
        for limit in self.of_key(key).chain(self.of_author(author)) {
            limit.watches.fetch_add(change, Relaxed);
        }
    }
}

fn count_all(limit: &Limit, index: &Index) {
    let (prefix, (mut keys, mut bytes)) = (&*limit.setting.prefix, (0, 0));
    let end = prefix_end(prefix);
    let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    let _ = index.for_each_range(Bound::Included(prefix), to, |_, entry| {
        keys += i64::from(entry.is_live());
        bytes += entry.newest.put_bytes().cast_signed();
        ControlFlow::Continue(())
    });
    limit.used.keys.store(keys, Relaxed);
    limit.used.bytes.store(bytes, Relaxed);
    limit.publish_usage();
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn table(prefixes: impl IntoIterator<Item = (String, i64)>) -> LimitTable {
        let limit = |(prefix, writes): (String, i64)| {
            let allowed = Some(Amounts { writes, ..Amounts::default() });
            retcdpb::Limit { user: String::new(), prefix: prefix.into(), allowed }
        };
        let stored = StoredLimits { version: 0, limits: prefixes.into_iter().map(limit).collect() };
        LimitTable::new(&stored, &LimitTable::default(), &Index::default())
    }

    proptest! {
        #[test]
        fn all_prefixes_of_a_key_are_found(prefixes in prop::collection::btree_set("[ab]{0,4}", 0..20), key in "[ab]{0,6}") {
            let table = table(prefixes.iter().map(|prefix| (prefix.clone(), 1)));
            let found: Vec<_> = table.of_key(key.as_bytes()).map(|limit| &*limit.setting.prefix).collect();
            let expected: Vec<_> = prefixes.iter().rev().filter(|prefix| key.starts_with(*prefix)).map(String::as_bytes).collect();
            prop_assert_eq!(found, expected);
        }
    }

    #[test]
    fn a_refused_call_takes_nothing_from_other_limits() {
        let table = table([("a".to_owned(), 1), ("ab".to_owned(), 5)]);
        let limits = table.of_call(b"", [&b"abc"[..]]);
        let write = || LimitTable::admit(&limits, Call::Write(1), || Duration::ZERO);
        assert_eq!(write(), Ok(()));
        let text = "etcdserver: too many requests: prefix \"a\" is limited to 1 writes a second; try again in 1000ms";
        for exceeded in (0..10).map(|_| write().unwrap_err()) {
            assert_eq!(exceeded.to_string(), text);
            table.count_refusal(&exceeded);
        }
        let reports = table.all().iter().map(|limit| limit.report(Duration::from_secs(1)));
        let reports: Vec<_> =
            reports.map(|report| (report.used.unwrap().writes, report.refused)).collect();
        assert_eq!(reports, [(1, 10), (1, 0)]);
    }
}
