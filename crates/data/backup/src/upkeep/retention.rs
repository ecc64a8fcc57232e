//! Retention: which copies and histories have expired.

use std::collections::BTreeMap;
use std::time::Duration;

use retcd_mutants::{Mutant, is_on};
use tokio::time::Instant;

use crate::catalog::Copy;

/// An incomplete copy is removed after it has been seen unchanged for this long.
const INCOMPLETE_AGE: Duration = Duration::from_hours(1);
/// The lower limit of the copy interval in the calculation of ages.
const COPY_INTERVAL_MIN: Duration = Duration::from_secs(60);

/// How much of the past is kept.
#[derive(Debug, Clone, Copy)]
pub struct Retention {
    /// The retention period; zero for no limit.
    pub age: Duration,
    /// The maximum number of copies of the database; 0 for no limit.
    pub copies: usize,
}

impl Retention {
    fn max_age(self) -> Option<Duration> {
        Some(self.age).filter(|age| !age.is_zero() || is_on(Mutant::ZeroAgeExpiresAll))
    }
}

/// The inputs of retention. No clock decides alone what is old, since it may be wrong.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Policy {
    pub(crate) retention: Retention,
    /// Between two copies.
    pub(crate) copy_interval: Duration,
    /// How long this process has observed the current history.
    pub(crate) watched: Duration,
    pub(crate) now_ms: i64,
}

/// Incomplete copies, and since when they have been unchanged.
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

/// The age of each copy: the sum of the intervals between the later copies, each limited to the
/// configured interval. So a clock jump or a stopped cluster adds at most one interval.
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

/// The copy before which everything has expired. `None` while no limit is reached. `copies` are in
/// the order of the log, and the newest one never expires.
pub(super) fn oldest_needed(copies: &[Copy], policy: Policy) -> Option<Copy> {
    let ages = ages(copies, policy.copy_interval);
    // The last copy before the period is needed to restore its beginning.
    let by_age = policy.retention.max_age().and_then(|max| ages.iter().rposition(|it| *it >= max));
    let by_count =
        copies.len().checked_sub(policy.retention.copies).filter(|at| *at < copies.len());
    by_age.max(by_count).map(|at| copies[at])
}

/// The maximum age, if the present history, which has these copies, has reached it. Earlier
/// histories may then expire.
pub(super) fn outlived_age(copies: &[Copy], policy: Policy) -> Option<Duration> {
    let written = *ages(copies, policy.copy_interval).first()?;
    // Of a limited number of copies the first ones are gone.
    policy.retention.max_age().filter(|max| written.max(policy.watched) >= *max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::CopyName;

    fn expired(copies: &[Copy], policy: Policy) -> u64 {
        oldest_needed(copies, policy).map_or(0, |copy| copy.name.index - 1)
    }

    fn is_outlived(copies: &[Copy], policy: Policy) -> bool {
        outlived_age(copies, policy).is_some()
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
        Policy { retention, copy_interval: HOUR, watched: Duration::ZERO, now_ms: 0 }
    }

    #[test]
    fn each_moment_of_the_time_to_keep_can_be_restored() {
        let copies = copies(&[1, 2, 3, 4]);
        assert_eq!(expired(&copies, keep(2, 0)), 1, "the copy of 2 is needed for what follows");
        assert_eq!(expired(&copies, keep(100, 0)), 0);
        assert_eq!(expired(&copies, keep(100, 2)), 2);
        assert_eq!(expired(&copies, keep(0, 0)), 0, "there is no limit");
        assert_eq!(expired(&copies, keep(0, 1)), 3, "the newest stays");
        assert_eq!(oldest_needed(&copies, keep(100, 5)), None, "the log before them stays, too");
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
        assert!(!is_outlived(&[], keep(1, 0)), "there is nothing else");
        assert!(!is_outlived(&copies(&hours), keep(0, 0)));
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
}
