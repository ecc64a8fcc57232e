//! Upkeep: joins small objects of the log, and removes what is too old.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::catalog::{Catalog, Copy, LogObject};
use crate::head::{Head, Slot};
use crate::log::{LogReader, Sections};
use crate::names::{HistoryName, LogName};
use crate::writer::now_ms;
use crate::{Error, Keys, Store, copy, section};

/// So many objects are joined to one, or more.
const JOINED_MIN: usize = 32;
/// The size of a joined object, at most about this.
const JOINED_BYTES: u64 = 8 << 20;
/// What is left of a copy whose writer has stopped is removed when it was seen for so long without a change.
const INCOMPLETE_AGE: Duration = Duration::from_secs(60 * 60);
/// A history whose head is younger than this has a running writer.
const IDLE_MIN: Duration = Duration::from_secs(30);
/// More often than this no copies are expected.
const COPY_INTERVAL_MIN: Duration = Duration::from_secs(60);

/// How much of the past is kept.
#[derive(Debug, Clone, Copy)]
pub struct Retention {
    /// Each moment of this time can be restored.
    pub age: Duration,
    /// Copies of the database at most; 0 for any number.
    pub copies: usize,
}

/// What the upkeep goes by. No clock decides alone what is old: it may have been set by mistake.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Policy {
    pub(crate) retention: Retention,
    /// Between two copies.
    pub(crate) copy_interval: Duration,
    /// For so long this process has seen the present history.
    pub(crate) watched: Duration,
}

/// Copies without an end, and how long they have been as they are.
#[derive(Debug, Default)]
pub(crate) struct Leftovers(BTreeMap<String, (i64, Instant)>);

impl Leftovers {
    /// Returns those that nobody writes any more.
    pub(crate) fn note(&mut self, incomplete: &[(String, i64)], now: Instant) -> Vec<String> {
        self.0.retain(|name, (changed_ms, _)| incomplete.contains(&(name.clone(), *changed_ms)));
        for (name, changed_ms) in incomplete {
            self.0.entry(name.clone()).or_insert((*changed_ms, now));
        }
        let is_old = |since: &Instant| now.saturating_duration_since(*since) >= INCOMPLETE_AGE;
        let old = self.0.iter().filter(|(_, (_, since))| is_old(since));
        old.map(|(name, _)| name.clone()).collect()
    }
}

/// `catalog`: of the newest history. `earlier`: those before it. `leftovers`: copies that nobody writes any more.
pub(crate) async fn tidy(
    store: &Store,
    keys: Option<&Keys>,
    catalog: Catalog,
    earlier: &[HistoryName],
    leftovers: &[String],
    policy: Policy,
) -> Result<(), Error> {
    let history = catalog.history;
    for name in leftovers {
        copy::remove(store, &format!("{history}/copies/{name}")).await?;
    }
    if is_outlived(&catalog.copies, policy) {
        for earlier in earlier {
            // A clone of this cluster, or its original, may still write there.
            let head = Head::read_if_usable(store, keys, *earlier, Slot::Latest).await?;
            let idle_ms = now_ms() - head.map_or(0, |head| head.time_ms);
            let idle = Duration::from_millis(u64::try_from(idle_ms).unwrap_or_default());
            if idle >= policy.retention.age.max(IDLE_MIN) {
                remove_history(store, *earlier).await?;
            }
        }
    }
    let (old, kept) = catalog.copies.split_at(expired(&catalog.copies, policy));
    for copy in old {
        tracing::info!(revision = copy.revision(), "removing an old copy from the backup");
        copy::remove(store, &format!("{history}/copies/{}", copy.name)).await?;
    }
    let oldest = kept.iter().map(Copy::position).min();
    // By the end of the log the next writer recognizes the history as its own.
    let end = catalog.end();
    let is_needed = |object: &LogObject| {
        Some(object.name.last) == end || oldest.is_none_or(|oldest| object.name.last > oldest)
    };
    let (log, unneeded): (Vec<&LogObject>, Vec<&LogObject>) =
        catalog.log.iter().partition(|object| is_needed(object));
    for object in unneeded {
        store.remove(&log_name(history, &object.name)).await?;
    }
    let covered = covered(&log);
    let mut readable = BTreeSet::new();
    for (name, by) in &covered {
        // Its name alone is no proof that it has these entries.
        if !readable.contains(&by.last) {
            let reader = LogReader { store, keys, history, record: None };
            match reader.read(by, Sections::All).await {
                Ok(Some(_)) => readable.insert(by.last),
                Err(error @ Error::Store { .. }) => return Err(error),
                Ok(None) | Err(_) => continue,
            };
        }
        store.remove(&log_name(history, name)).await?;
    }
    let is_covered = |object: &LogObject| covered.iter().any(|(name, _)| *name == object.name);
    let log: Vec<_> = log.into_iter().filter(|object| !is_covered(object)).collect();
    for run in runs(&log) {
        join(store, keys, history, run).await?;
    }
    Ok(())
}

/// Removes a history to which nothing is added any more.
async fn remove_history(store: &Store, history: HistoryName) -> Result<(), Error> {
    let catalog = Catalog::read(store, history).await?;
    tracing::info!(%history, "removing an old history from the backup");
    let copies = catalog.copies.iter().map(|copy| copy.name.to_string());
    for copy in copies.chain(catalog.incomplete.into_iter().map(|(name, _)| name)) {
        copy::remove(store, &format!("{history}/copies/{copy}")).await?;
    }
    for object in &catalog.log {
        store.remove(&log_name(history, &object.name)).await?;
    }
    for slot in Slot::BOTH {
        store.remove(&slot.name(history)).await?;
    }
    Ok(())
}

fn log_name(history: HistoryName, name: &LogName) -> String {
    format!("{history}/log/{name}")
}

/// For how long the backup was written after each copy: the time from copy to copy, but not more than was planned between two. So neither
/// a clock that jumps nor a cluster that stands still makes anything old.
fn ages(copies: &[Copy], copy_interval: Duration) -> Vec<Duration> {
    let longest = copy_interval.max(COPY_INTERVAL_MIN);
    let mut age = Duration::ZERO;
    let mut ages = vec![age; copies.len()];
    for at in (1..copies.len()).rev() {
        let step_ms = copies[at].time_ms().saturating_sub(copies[at - 1].time_ms());
        age += Duration::from_millis(u64::try_from(step_ms).unwrap_or_default()).min(longest);
        ages[at - 1] = age;
    }
    ages
}

/// How many of the copies, which are in the order of the log, are too old. The newest one never is.
fn expired(copies: &[Copy], policy: Policy) -> usize {
    let Retention { age, copies: copies_max } = policy.retention;
    // The last copy before the begin is needed to restore it.
    let ages = ages(copies, policy.copy_interval);
    let by_age = ages.iter().rposition(|known| *known >= age).unwrap_or(0);
    let by_count = if copies_max == 0 { 0 } else { copies.len().saturating_sub(copies_max) };
    by_age.max(by_count)
}

/// Whether the present history, which has these copies, is so old that those before it are not needed.
fn is_outlived(copies: &[Copy], policy: Policy) -> bool {
    let written = ages(copies, policy.copy_interval).first().copied().unwrap_or_default();
    // Of a limited number of copies the first ones are gone.
    !copies.is_empty() && written.max(policy.watched) >= policy.retention.age
}

/// Objects whose entries are in another one, with that: left when a member stopped before it had removed what it joined, or written by two.
fn covered(log: &[&LogObject]) -> Vec<(LogName, LogName)> {
    let mut covered = Vec::new();
    let mut widest: Option<LogName> = None;
    let mut sorted: Vec<LogName> = log.iter().map(|object| object.name).collect();
    sorted.sort_by_key(|name| (name.before.index, std::cmp::Reverse(name.last)));
    for name in sorted {
        match widest {
            Some(other) if name.is_within(&other) => covered.push((name, other)),
            _ => widest = Some(name),
        }
    }
    covered
}

/// Runs of small objects that follow each other.
fn runs<'a, 'b>(log: &'a [&'b LogObject]) -> Vec<&'a [&'b LogObject]> {
    let mut runs = Vec::new();
    let (mut start, mut bytes) = (0, 0);
    for (at, object) in log.iter().enumerate() {
        let follows = at > start && log[at - 1].name.last == object.name.before;
        if !follows || bytes + object.bytes > JOINED_BYTES {
            runs.push(&log[start..at]);
            (start, bytes) = (at, 0);
        }
        bytes += object.bytes;
    }
    runs.push(&log[start..]);
    runs.retain(|run| run.len() >= JOINED_MIN);
    runs
}

async fn join(
    store: &Store,
    keys: Option<&Keys>,
    history: HistoryName,
    run: &[&LogObject],
) -> Result<(), Error> {
    // What one key has encrypted stays apart from the rest, which nobody can read any more once its key is gone.
    let mut groups: Vec<(Option<usize>, Vec<LogName>, Vec<u8>)> = Vec::new();
    for object in run {
        // Another member has joined them.
        let Some(bytes) = store.get(&log_name(history, &object.name)).await? else {
            return Ok(());
        };
        let is_encrypted = section::is_encrypted(&bytes);
        let key = keys.and_then(|keys| section::key_number(section::last(&bytes), keys));
        if is_encrypted != key.is_some() {
            return Ok(());
        }
        match groups.last_mut() {
            Some((known, names, content)) if *known == key => {
                names.push(object.name);
                content.extend_from_slice(&bytes);
            }
            _ => groups.push((key, vec![object.name], bytes.to_vec())),
        }
    }
    for (_, names, content) in groups {
        let [first, .., last] = &names[..] else { continue };
        let joined = LogName { before: first.before, last: last.last };
        store.put(&log_name(history, &joined), content).await?;
        for name in &names {
            store.remove(&log_name(history, name)).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::{CopyName, Position};

    fn object(first: u64, last: u64, bytes: u64) -> LogObject {
        let at = |index| Position { term: 1, index };
        LogObject { name: LogName { before: at(first - 1), last: at(last) }, bytes }
    }

    const HOUR: Duration = Duration::from_secs(3600);

    /// One copy for each time, in hours.
    fn copies(hours: &[i64]) -> Vec<Copy> {
        let copy = |(index, hours): (u64, &i64)| {
            let time_ms = hours * 3_600_000;
            Copy { name: CopyName { index, term: 1, revision: 1, time_ms }, bytes: 1, parts: 1 }
        };
        (1..).zip(hours).map(copy).collect()
    }

    fn keep(hours: u32, copies: usize) -> Policy {
        let retention = Retention { age: HOUR * hours, copies };
        Policy { retention, copy_interval: HOUR, watched: Duration::ZERO }
    }

    #[test]
    fn each_moment_of_the_time_to_keep_can_be_restored() {
        let copies = copies(&[1, 2, 3, 4]);
        assert_eq!(expired(&copies, keep(2, 0)), 1, "the copy of 2 is needed for what follows");
        assert_eq!(expired(&copies, keep(100, 0)), 0);
        assert_eq!(expired(&copies, keep(100, 2)), 2);
        assert_eq!(expired(&copies, keep(0, 0)), 3, "the newest stays");
        assert_eq!(expired(&[], keep(0, 1)), 0);
    }

    #[test]
    fn no_clock_makes_the_past_old() {
        const YEAR: i64 = 365 * 24;
        let whole: Vec<i64> = (0..24).collect();
        assert_eq!(expired(&copies(&whole), keep(24, 0)), 0);
        for jump in [YEAR, -YEAR, 7, -7] {
            for from in 1..24 {
                for to in from..=24 {
                    // The clock is wrong for some copies.
                    let hours = whole.iter().map(|hour| match usize::try_from(*hour).unwrap() {
                        at if (from..to).contains(&at) => hour + jump,
                        _ => *hour,
                    });
                    let copies = copies(&hours.collect::<Vec<_>>());
                    assert_eq!(expired(&copies, keep(24, 0)), 0, "{jump} {from} {to}");
                    assert!(!is_outlived(&copies, keep(24, 0)));
                }
            }
        }
        // Upkeep goes on after a clock was set back.
        let mut hours: Vec<i64> = (YEAR..YEAR + 5).collect();
        hours.extend(0..30);
        assert_eq!(expired(&copies(&hours), keep(24, 0)), 10);
    }

    #[test]
    fn an_earlier_history_stays_as_long_as_the_present_one_is_young() {
        let hours: Vec<i64> = (0..=24).collect();
        assert!(is_outlived(&copies(&hours), keep(24, 0)));
        assert!(!is_outlived(&copies(&hours[..24]), keep(24, 0)));
        assert!(!is_outlived(&[], keep(0, 0)), "there is nothing else");
        let watched = Policy { watched: HOUR * 24, ..keep(24, 2) };
        assert!(is_outlived(&copies(&[30, 31]), watched));
    }

    #[test]
    fn a_copy_without_an_end_is_left_alone_while_it_grows() {
        let mut leftovers = Leftovers::default();
        let begin = Instant::now();
        let at = |minutes: u64| begin + Duration::from_secs(60 * minutes);
        let (dead, alive) = (("dead".to_owned(), 1), "alive".to_owned());
        for minute in 0..60 {
            let alive = (alive.clone(), i64::try_from(minute).unwrap());
            assert_eq!(leftovers.note(&[dead.clone(), alive], at(minute)), [""; 0]);
        }
        assert_eq!(leftovers.note(&[dead.clone(), (alive, 60)], at(60)), ["dead"]);
        assert_eq!(leftovers.note(&[], at(61)), [""; 0]);
        assert_eq!(leftovers.note(&[dead], at(62)), [""; 0]);
    }

    #[test]
    fn small_neighbours_are_joined() {
        let small: Vec<_> = (1..=40).map(|number| object(number, number, 1000)).collect();
        let all = |log: &[LogObject]| {
            let log: Vec<_> = log.iter().collect();
            runs(&log).iter().map(|run| run.len()).collect::<Vec<_>>()
        };
        assert_eq!(all(&small), [40]);
        assert!(all(&small[..20]).is_empty());
        let mut gap = small.clone();
        gap.remove(20);
        assert!(all(&gap).is_empty());
        let large: Vec<_> =
            (1..=40).map(|number| object(number, number, JOINED_BYTES / 4)).collect();
        assert!(all(&large).is_empty());
        assert!(all(&[]).is_empty());
    }

    #[test]
    fn what_stands_in_another_object_is_removed() {
        let log = [object(1, 10, 1), object(3, 4, 1), object(5, 10, 1), object(10, 12, 1)];
        let covered = covered(&log.iter().collect::<Vec<_>>());
        assert_eq!(covered, [log[1], log[2]].map(|object| (object.name, log[0].name)));
    }
}
