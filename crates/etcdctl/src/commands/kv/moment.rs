//! The state that a command reads: that of a revision or a time, or the one before a deletion.

use std::time::{Duration, SystemTime};

use retcd_command_line::moment::{TO_REVISION, TO_TIME, time_ms};
use retcd_command_line::progress::{Progress, Ticker, Unit};
use retcd_command_line::{Failure, Invocation};
use retcd_go_format::time::format_rfc3339;

use super::command_text::{self, etcdctl, with_operand};
use super::flags::{BEFORE_DELETE, DELETE, LEASES, OVERWRITE, REV, is_given, is_on, words};
use super::log::{Table, describe, run_json};
use super::place::Place;
use crate::print::{printable, write_out};
use crate::transfer::log::{Leases, Log, Run, Runs};
use crate::transfer::report;
use crate::transfer::revisions::Revisions;

/// Members stamp requests before their order is decided, and by their own clocks.
const DISORDER_MAX_MS: i64 = 2_000;
const CANDIDATES_MAX: usize = 10;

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
                Ok((at_time(place, time_ms, &text)?, format!(", the state of {text}")))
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

/// Reads the whole log, since a wrong clock can stamp any revision with any time.
fn at_time(place: &Place<'_>, time_ms: i64, text: &str) -> Result<i64, Failure> {
    let (changes, now) = (place.changes(), place.now.revision);
    if !changes.has_stamps() {
        return Err(Failure::error(
            &"--to-time needs the endpoint of a retcd member; choose a --to-revision from `etcdctl kv log`",
        ));
    }
    let _ticker = Ticker::elapsed("read the history");
    let mut log = Log::new(&changes, place.prefix, Leases::All, (0, now));
    // The oldest revision after the time, and the newest one up to it.
    let (mut after, mut before, mut before_ms) = (now + 1, 0, 0);
    // The oldest revision without a time that is newer than `before`.
    let mut unknown = now + 1;
    // A revision that is older than `before`, but stamped well after it.
    let mut ahead = None;
    while let Some(revisions) = place.session.block_on(log.next())? {
        for revision in revisions {
            let Some(time) = revision.time_ms() else {
                unknown = if before == 0 { revision.first } else { unknown };
                continue;
            };
            if before > 0 && time > before_ms + DISORDER_MAX_MS {
                ahead.get_or_insert(revision.first);
            } else if time > time_ms {
                after = revision.first;
            } else if before == 0 {
                (before, before_ms) = (revision.first, time);
            }
        }
    }
    let is_compacted =
        log.earlier.compacted > 1 && !(1..=time_ms).contains(&log.earlier.compacted_time_ms);
    let problem = if let Some(ahead) = ahead {
        format!(
            "the members' clocks differ: revision {ahead} has a later time than revision {before}"
        )
    } else if unknown < after {
        format!(
            "revision {unknown} has no time, so the state of {text} may be revision {} or up to revision {}",
            unknown - 1,
            after - 1
        )
    } else if is_compacted && !(1..after).contains(&before) {
        let problem = format!("the history does not reach back to {text}");
        return Err(place.only_in_backup(&problem, &format!("--to-time {text}")));
    } else if after <= 2 {
        return Err(Failure::error(&format!("the cluster had no keys at {text}")));
    } else {
        return Ok(after - 1);
    };
    Err(Failure::error(&format!("{problem}. Choose a --to-revision from `etcdctl kv log`")))
}

/// Fails with a list of the deletions unless exactly one revision has any, and none is compacted.
fn only_deletion(invocation: &Invocation, place: &Place<'_>) -> Result<Run, Failure> {
    let (changes, has_leases) = (place.changes(), is_on(invocation, &LEASES));
    let leases = if has_leases { Leases::WithoutLocks } else { Leases::None };
    let mut log = Log::new(&changes, place.prefix, leases, (0, place.now.revision));
    let mut progress = Progress::on_terminal("read the history", Unit::Of("revisions"), 0);
    let (mut runs, mut found) = (Runs::new(place.prefix), Vec::new());
    while found.len() <= CANDIDATES_MAX {
        let Some(revisions) = place.session.block_on(log.next())? else {
            found.extend(runs.finish().filter(|run| run.deleted > 0));
            break;
        };
        progress.add(revisions.len() as u64);
        found.extend(
            revisions.into_iter().filter_map(|it| runs.push(it)).filter(|run| run.deleted > 0),
        );
    }
    drop(progress);
    let problem = match &found[..] {
        [] => {
            let keys = if has_leases {
                "no key"
            } else {
                "no key without a lease (--leases counts those)"
            };
            let prefix = printable(place.prefix);
            let problem =
                format!("{keys} under '{prefix}' has been deleted since the last compaction");
            return Err(place.only_in_backup(&problem, "--before-delete"));
        }
        [run] if run.first == run.last && log.earlier.compacted <= 1 => return Ok(found.remove(0)),
        [run] if run.first == run.last => "a compaction may hide an earlier deletion",
        _ => "several revisions have deleted keys",
    };
    let advice = print_candidates(invocation, place, &found)?;
    Err(Failure::error(&format!(
        "nothing was changed, because {problem}. Revert the deletion that you mean. {advice}"
    )))
}

/// Returns what else the user can do.
fn print_candidates(
    invocation: &Invocation,
    place: &Place<'_>,
    found: &[Run],
) -> Result<String, Failure> {
    let (session, shown) = (place.session, &found[..found.len().min(CANDIDATES_MAX)]);
    let revert = |run: &Run| {
        command_text::revert(
            session,
            &Revisions::of(run.first..=run.last),
            place.prefix,
            &words(invocation, &[LEASES]),
        )
    };
    if session.printer.simple_or_json()? {
        let objects = shown.iter().map(|run| run_json(run, Some(&revert(run))) + "}");
        write_out(
            format!("{{\"changes\":[{}]}}\n", objects.collect::<Vec<_>>().join(",")).as_bytes(),
        )?;
    } else {
        let mut table = Table::new(shown.iter().any(|run| run.stamp.is_some()));
        table.fit(shown);
        for run in shown {
            write_out(format!("{}    {}\n", table.row(run), revert(run)).as_bytes())?;
        }
    }
    Ok(if found.len() > shown.len() {
        format!(
            "This lists earlier ones:\n  {}",
            with_operand(&etcdctl(session, "log"), place.prefix, "")
        )
    } else {
        let revision = found.last().map_or(0, |run| run.first - 1);
        let flags = format!(" --rev {revision}{}", words(invocation, &[OVERWRITE, DELETE, LEASES]));
        let restore = with_operand(&etcdctl(session, "restore"), place.prefix, &flags);
        format!("This brings back the keys of all that are listed:\n  {restore}")
    })
}
