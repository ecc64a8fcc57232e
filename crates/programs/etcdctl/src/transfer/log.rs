//! The log of a prefix: its revisions from the newest back, grouped into runs of like changes.

use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher, RandomState};

use retcd_api::retcdpb::Stamp;
use retcd_command_line::Failure;
use retcd_key_file::is_queued;

use super::changes::{Change, Changes, Earlier};
use super::{directory, keep_common};

const FIRST_WINDOW_REVISIONS: i64 = 1_000;
/// A window is held in memory. After one with fewer changed revisions, the next is wider.
const WINDOW_REVISIONS: usize = 10_000;
/// A longer run is split, so that its first part can be shown at once.
const RUN_REVISIONS_MAX: i64 = 2_000;
/// A longer pause ends a run.
const RUN_PAUSE_MAX_MS: u64 = 10_000;

/// Which changes of keys with leases are listed. The others are only counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leases {
    None,
    WithoutLocks,
    All,
}

impl Leases {
    pub(crate) fn lists(self, change: &Change) -> bool {
        let mut sides = change.before.iter().chain(&change.after);
        match self {
            Leases::None => !change.is_leased(),
            Leases::WithoutLocks => sides.any(|kv| !is_queued(&change.key, kv.lease)),
            Leases::All => sides.next().is_some(),
        }
    }
}

/// One revision, or a run of them. No other listed change under the prefix lies within it.
#[derive(Debug, Default)]
pub(crate) struct Run {
    pub(crate) first: i64,
    pub(crate) last: i64,
    /// The number of revisions, which is less than their range if others lie in between.
    pub(crate) revisions: i64,
    /// Of the first revision.
    pub(crate) stamp: Option<Stamp>,
    pub(crate) created: u64,
    pub(crate) changed: u64,
    pub(crate) deleted: u64,
    /// The longest prefix of the keys.
    pub(crate) prefix: Vec<u8>,
    /// Changes that are not listed.
    pub(crate) leased: u64,
    /// Hashes of the changed keys, until the revision has joined a run.
    changed_keys: Vec<u64>,
}

impl Run {
    pub(crate) fn keys(&self) -> u64 {
        self.created + self.changed + self.deleted
    }

    pub(crate) fn time_ms(&self) -> Option<i64> {
        self.stamp.as_ref().map(|stamp| stamp.time_ms).filter(|time| *time != 0)
    }

    fn add(&mut self, change: &Change, hasher: &RandomState) {
        if self.keys() == 0 {
            self.prefix = change.key.to_vec();
        }
        keep_common(&mut self.prefix, &change.key);
        match (&change.before, &change.after) {
            (None, _) => self.created += 1,
            (Some(_), None) => self.deleted += 1,
            (Some(_), Some(_)) => {
                self.changed += 1;
                self.changed_keys.push(hasher.hash_one(&change.key));
            }
        }
    }
}

pub(crate) struct Log<'a> {
    changes: &'a Changes,
    prefix: &'a [u8],
    leases: Leases,
    /// The revisions that are not read yet.
    first: i64,
    last: i64,
    window: i64,
    hasher: RandomState,
    /// From the last window.
    pub(crate) earlier: Earlier,
}

impl<'a> Log<'a> {
    pub(crate) fn new(
        changes: &'a Changes,
        prefix: &'a [u8],
        leases: Leases,
        (first, last): (i64, i64),
    ) -> Self {
        let (window, hasher, earlier) =
            (FIRST_WINDOW_REVISIONS, RandomState::new(), Earlier::default());
        Log { changes, prefix, leases, first, last, window, hasher, earlier }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.last < self.first.max(2) || self.last <= self.earlier.compacted
    }

    /// The next revisions that have changed a key under the prefix, the newest first.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Run>>, Failure> {
        if self.is_done() {
            return Ok(None);
        }
        let (mut found, first) = (BTreeMap::new(), self.first.max(self.last - self.window + 1));
        let mut add = |change: Change, stamp: Option<&Stamp>| {
            let (first, last) = (change.revision, change.revision);
            let new = || Run { first, last, revisions: 1, stamp: stamp.cloned(), ..Run::default() };
            let revision = found.entry(first).or_insert_with(new);
            if self.leases.lists(&change) {
                revision.add(&change, &self.hasher);
            } else {
                revision.leased += 1;
            }
            Ok(())
        };
        self.earlier = self.changes.read(self.prefix, first..=self.last, false, &mut add).await?;
        self.last = self.earlier.revision;
        if found.len() < WINDOW_REVISIONS {
            self.window = self.window.saturating_mul(4).min(i64::MAX / 2);
        }
        Ok(Some(
            found.into_values().rev().take_while(|it| it.first > self.earlier.compacted).collect(),
        ))
    }
}

/// What the revisions of a run have in common.
#[derive(PartialEq, Eq)]
struct Likeness {
    kinds: [bool; 3],
    has_several_keys: bool,
    /// The first segment after the log's prefix; empty for keys that have only one.
    directory: Vec<u8>,
}

/// Joins revisions that come newest first.
pub(crate) struct Runs {
    prefix_bytes: usize,
    pending: Option<(Run, Likeness)>,
    /// A run changes no key twice, so that a single update can be reverted.
    changed_keys: HashSet<u64>,
}

impl Runs {
    pub(crate) fn new(prefix: &[u8]) -> Self {
        Runs { prefix_bytes: prefix.len(), pending: None, changed_keys: HashSet::new() }
    }

    /// Returns the run that this revision ends.
    pub(crate) fn push(&mut self, mut older: Run) -> Option<Run> {
        if older.keys() == 0 {
            return None;
        }
        let (likeness, keys) = (self.likeness(&older), std::mem::take(&mut older.changed_keys));
        let mut ended = None;
        if let Some((run, theirs)) = &mut self.pending
            && *theirs == likeness
            && run.revisions < RUN_REVISIONS_MAX
            && is_same_session(run, &older)
            && !keys.iter().any(|key| self.changed_keys.contains(key))
        {
            keep_common(&mut run.prefix, &older.prefix);
            (run.first, run.stamp) = (older.first, older.stamp);
            run.created += older.created;
            run.changed += older.changed;
            run.deleted += older.deleted;
            run.revisions += 1;
        } else {
            ended = self.finish();
            self.pending = Some((older, likeness));
        }
        self.changed_keys.extend(keys);
        ended
    }

    pub(crate) fn finish(&mut self) -> Option<Run> {
        self.changed_keys.clear();
        self.pending.take().map(|(run, _)| run)
    }

    fn likeness(&self, revision: &Run) -> Likeness {
        let rest = directory(revision.prefix.get(self.prefix_bytes..).unwrap_or_default());
        let mut segments = rest.split_inclusive(|byte| *byte == b'/');
        Likeness {
            kinds: [revision.created, revision.changed, revision.deleted].map(|count| count > 0),
            has_several_keys: revision.keys() > 1,
            directory: segments.find(|segment| *segment != b"/").unwrap_or_default().to_vec(),
        }
    }
}

/// Whether the author is the same, and the pause short. Both are unknown at etcd.
fn is_same_session(one: &Run, other: &Run) -> bool {
    match (&one.stamp, &other.stamp) {
        (Some(one), Some(other)) => {
            (one.kind, &one.name) == (other.kind, &other.name)
                && one.time_ms.abs_diff(other.time_ms) <= RUN_PAUSE_MAX_MS
        }
        (one, other) => one == other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Deletions of a key at a second by an author, oldest first.
    fn runs(deletions: &[(&str, i64, &str)]) -> Vec<(i64, i64)> {
        let revision = |(revision, (key, second, name)): (i64, &(&str, i64, &str))| Run {
            first: revision,
            last: revision,
            stamp: Some(Stamp { time_ms: second * 1000, name: (*name).into(), ..Stamp::default() }),
            revisions: 1,
            deleted: 1,
            prefix: key.as_bytes().into(),
            ..Run::default()
        };
        let (revisions, mut runs): (Vec<Run>, _) =
            ((2..).zip(deletions).map(revision).collect(), Runs::new(b"app/"));
        let ended: Vec<Run> = revisions.into_iter().rev().filter_map(|it| runs.push(it)).collect();
        ended.into_iter().chain(runs.finish()).map(|run| (run.first, run.last)).collect()
    }

    #[test]
    fn another_author_or_directory_or_a_pause_ends_a_run() {
        let first = [("app/a/1/x", 1, "ci"), ("app/a/2/x", 9, "ci")];
        assert_eq!(runs(&[first[0], first[1], ("app/a/3", 18, "ci")]), [(2, 4)]);
        for third in [("app/a/3", 9, "worker"), ("app/b/3", 9, "ci"), ("app/a/3", 20, "ci")] {
            assert_eq!(runs(&[first[0], first[1], third]), [(4, 4), (2, 3)]);
        }
    }

    #[test]
    fn a_long_run_is_split() {
        assert_eq!(runs(&vec![("app/a", 1, "ci"); 2002]), [(4, 2003), (2, 3)]);
    }
}
