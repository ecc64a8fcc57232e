//! The state that a command reads: that of a revision or a time, or the one before a deletion.

use std::time::{Duration, SystemTime};

use retcd_command_line::moment::{TO_REVISION, TO_TIME, time_ms};
use retcd_command_line::progress::Progress;
use retcd_command_line::{Failure, Invocation};
use retcd_go_format::time::format_rfc3339;

use super::before_delete::only_deletion;
use super::flags::{BEFORE_DELETE, REV, is_given, is_on};
use super::log::describe;
use super::place::Place;
use crate::transfer::log::{Leases, Log};
use crate::transfer::report;

/// Members stamp requests before their order is decided, and by their own clocks.
const DISORDER_MAX_MS: i64 = 2_000;
const CLIENT_SKEW_MAX_MS: i64 = 60_000;
const CHOOSE: &str = "Choose a --to-revision from `etcdctl kv log`";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Moment {
    Newest,
    Revision(i64),
    Time(i64),
    BeforeDelete,
}

impl Moment {
    pub(super) fn of(invocation: &Invocation) -> Result<Self, Failure> {
        let (flags, mut given) = (&invocation.flags, Vec::new());
        for flag in [REV, TO_REVISION].iter().filter(|flag| is_given(invocation, flag)) {
            match flags.int(flag.name) {
                ..=0 => return Err(Failure::bad_args(format!("--{} must be positive", flag.name))),
                revision => given.push(Moment::Revision(revision)),
            }
        }
        if is_given(invocation, &TO_TIME) {
            given.push(Moment::Time(time_ms(flags, &TO_TIME)?));
        }
        given.extend(is_on(invocation, &BEFORE_DELETE).then_some(Moment::BeforeDelete));
        match given[..] {
            [] => Ok(Moment::Newest),
            [moment] => Ok(moment),
            _ => Err(Failure::bad_args("only one flag can select the revision")),
        }
    }

    /// The revision, and a remark that follows it in the heading.
    pub(super) fn find(
        self,
        invocation: &Invocation,
        place: &Place<'_>,
    ) -> Result<(i64, String), Failure> {
        match self {
            Moment::Newest => Ok((place.now.revision, String::new())),
            Moment::Revision(revision) => Ok((revision, String::new())),
            Moment::Time(time_ms) => {
                let time = SystemTime::UNIX_EPOCH + Duration::from_millis(time_ms.unsigned_abs());
                let text = format_rfc3339(time);
                if time > SystemTime::now() {
                    return Err(Failure::bad_args(format!(
                        "{text} is in the future; a time without a zone is in UTC"
                    )));
                }
                // Other keys may have changed between the time and this revision.
                let revision = at_time(place, time_ms, &text)?;
                Ok((revision, format!(", the state of this prefix at {text}")))
            }
            Moment::BeforeDelete => {
                let run = only_deletion(invocation, place)?;
                let author = run.stamp.as_ref().map_or_default(report::author);
                let author = if author.is_empty() { "a client" } else { &author };
                let when = run.time_ms().map_or_default(|it| format!(" at {}", report::time(it)));
                Ok((run.first - 1, format!(", before {author} {}{when}", describe(&run))))
            }
        }
    }
}

/// The revisions around a time.
struct Bracket {
    time_ms: i64,
    /// The oldest revision after the time.
    after: i64,
    /// The newest revision up to the time; 0 if there is none.
    before: i64,
    /// The oldest revision without a time that is newer than `before`.
    unknown: i64,
    /// An older revision with a later time than this shows a wrong clock.
    limit_ms: i64,
}

impl Bracket {
    fn new(time_ms: i64, now: i64, client_ms: i64) -> Self {
        let limit_ms = client_ms + CLIENT_SKEW_MAX_MS;
        Bracket { time_ms, after: now + 1, before: 0, unknown: now + 1, limit_ms }
    }

    /// Revisions come newest first.
    fn add(&mut self, revision: i64, time_ms: Option<i64>) -> Result<(), Failure> {
        match time_ms {
            Some(time) if time > self.limit_ms => {
                return Err(Failure::error(&format!(
                    "a clock is wrong: revision {revision} is stamped after a newer one, or in the \
                     future. {CHOOSE}"
                )));
            }
            Some(time) if time > self.time_ms => self.after = revision,
            Some(_) => self.before = self.before.max(revision),
            None if self.before == 0 => self.unknown = revision,
            None => {}
        }
        self.limit_ms = time_ms.map_or(self.limit_ms, |it| self.limit_ms.min(it + DISORDER_MAX_MS));
        Ok(())
    }
}

/// Reads the whole log, since a wrong clock can stamp any revision with any time.
fn at_time(place: &Place<'_>, time_ms: i64, text: &str) -> Result<i64, Failure> {
    let (changes, now) = (place.changes(), place.now.revision);
    if !changes.has_stamps() {
        return Err(Failure::error(&format!(
            "--to-time needs the endpoint of a retcd member. {CHOOSE}"
        )));
    }
    let _progress = Progress::elapsed("read the history");
    let mut log = Log::new(&changes, place.prefix, Leases::All, (0, now));
    let client_ms =
        SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed() * 1000;
    let mut bracket = Bracket::new(time_ms, now, client_ms);
    while let Some(revisions) = place.session.block_on(log.next())? {
        revisions.iter().try_for_each(|it| bracket.add(it.first, it.time_ms()))?;
    }
    let Bracket { after, before, unknown, .. } = bracket;
    let is_compacted =
        log.earlier.compacted > 1 && !(1..=time_ms).contains(&log.earlier.compacted_time_ms);
    if unknown < after {
        Err(Failure::error(&format!(
            "revision {unknown} has no time, and may be before or after {text}. {CHOOSE}"
        )))
    } else if is_compacted && !(1..after).contains(&before) {
        let problem = format!("the history is not known to reach back to {text}");
        Err(place.only_in_backup(&problem, &format!("--to-time {text}")))
    } else if after <= 2 {
        Err(Failure::error(&format!("the cluster had no keys at {text}")))
    } else {
        Ok(after - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds of the revisions from 2 on; the wanted time is 50, and the present 100.
    fn bracket(seconds: &[Option<i64>]) -> Option<[i64; 3]> {
        let stamps: Vec<_> = (2..).zip(seconds).collect();
        let mut bracket = Bracket::new(50_000, stamps.last()?.0, 100_000);
        for (revision, second) in stamps.into_iter().rev() {
            bracket.add(revision, second.map(|it| it * 1000)).ok()?;
        }
        Some([bracket.before, bracket.after, bracket.unknown])
    }

    #[test]
    fn times_that_go_back_or_lie_ahead_are_refused() {
        assert_eq!(bracket(&[10, 51, 50, 60].map(Some)), Some([4, 3, 6]));
        assert_eq!(bracket(&[None, Some(10), None, Some(60)]), Some([3, 5, 4]));
        for seconds in [[10, 90, 60], [10, 40, 20], [10, 60, 900]] {
            assert_eq!(bracket(&seconds.map(Some)), None, "{seconds:?}");
        }
    }
}
