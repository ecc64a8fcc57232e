//! `--before-delete`: finds the one deletion that can be meant, or lists the candidates.

use retcd_command_line::progress::{Progress, Unit};
use retcd_command_line::{Failure, Invocation};

use super::command_text::{self, etcdctl, with_operand};
use super::flags::{LEASES, is_on, words};
use super::log::{Table, run_json};
use super::place::Place;
use crate::print::{printable, write_out};
use crate::transfer::log::{Leases, Log, Run, Runs};
use crate::transfer::revisions::Revisions;

const CANDIDATES_MAX: usize = 10;

/// Fails with a list of the deletions unless exactly one revision has any, and none is compacted.
pub(super) fn only_deletion(invocation: &Invocation, place: &Place<'_>) -> Result<Run, Failure> {
    let (changes, has_leases) = (place.changes(), is_on(invocation, &LEASES));
    let leases = if has_leases { Leases::WithoutLocks } else { Leases::None };
    let mut log = Log::new(&changes, place.prefix, leases, (0, place.now.revision));
    let mut progress = Progress::on_terminal("read the history", Unit::Of("revisions"), 0);
    let (mut runs, mut found) = (Runs::new(place.prefix), Vec::new());
    // Whether keys were put before the last deletion, and also after an earlier one.
    let (mut has_puts, mut has_puts_between) = (false, false);
    while found.len() <= CANDIDATES_MAX
        && let Some(revisions) = place.session.block_on(log.next())?
    {
        progress.add(revisions.len() as u64);
        let mut ended: Vec<Run> = revisions.into_iter().filter_map(|it| runs.push(it)).collect();
        ended.extend(log.is_done().then(|| runs.finish()).flatten());
        for run in ended {
            has_puts |= run.keys() > run.deleted && (run.deleted > 0 || !found.is_empty());
            if run.deleted > 0 {
                has_puts_between = has_puts;
                found.push(run);
            }
        }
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
    print_candidates(invocation, place, &found[..found.len().min(CANDIDATES_MAX)])?;
    let command =
        |name, flags: &str| with_operand(&etcdctl(place.session, name), place.prefix, flags);
    let advice = match found.last() {
        _ if found.len() > CANDIDATES_MAX => {
            format!(" This lists earlier ones:\n  {}", command("log", ""))
        }
        Some(oldest) if !has_puts_between => {
            let flags = format!(" --rev {}{}", oldest.first - 1, words(invocation, &[LEASES]));
            format!(
                " This brings back the keys of all that are listed:\n  {}",
                command("restore", &flags)
            )
        }
        _ => String::new(),
    };
    Err(Failure::error(&format!(
        "nothing was changed, because {problem}. Revert the deletion that you mean.{advice}"
    )))
}

fn print_candidates(
    invocation: &Invocation,
    place: &Place<'_>,
    shown: &[Run],
) -> Result<(), Failure> {
    let session = place.session;
    let revert = |run: &Run| {
        command_text::revert(
            session,
            &Revisions::of(run.first..=run.last),
            place.prefix,
            &words(invocation, &[LEASES]),
        )
    };
    if session.printer.simple_or_json()? {
        let objects = shown.iter().map(|run| run_json(run, place.prefix, Some(&revert(run))) + "}");
        write_out(
            format!("{{\"changes\":[{}]}}\n", objects.collect::<Vec<_>>().join(",")).as_bytes(),
        )?;
    } else {
        let mut table = Table::new(place.prefix, shown.iter().any(|run| run.stamp.is_some()));
        table.fit(shown);
        for run in shown {
            write_out(format!("{}    {}\n", table.row(run), revert(run)).as_bytes())?;
        }
    }
    Ok(())
}
