//! `kv revert`: undoes what some revisions have changed.

use retcd_command_line::{Action, Command, Failure, Invocation};

use super::apply::Job;
use super::command_text;
use super::flags::{DRY_RUN, LEASES, YES, words};
use super::place::Place;
use crate::print::printable;
use crate::session::Session;
use crate::transfer::plan::Target;
use crate::transfer::report;
use crate::transfer::revert::{self, Reverted};
use crate::transfer::revisions::Revisions;

pub(super) const COMMAND: Command = Command {
    operands: "<revisions> [prefix] [options]",
    short: "Undoes the changes of some revisions",
    long: "Undoes the changes of some revisions, such as 476 or 402-421,476, which `kv log` shows. \
           With a prefix, only keys under it are changed. \
           A key that another revision has changed since is listed and left alone, and the exit code is 1.",
    flags: &[LEASES, DRY_RUN, YES],
    ..Command::new("revert", "", Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let (text, given_prefix) = match &invocation.args[..] {
        [text] => (text, None),
        [text, prefix] => (text, Some(&prefix[..])),
        _ => return Err(Failure::bad_args("kv revert needs revisions, and takes one prefix")),
    };
    let Some(revisions) = str::from_utf8(text).ok().and_then(Revisions::parse) else {
        let text = printable(text);
        return Err(Failure::bad_args(format!(
            "'{text}' is not a list of revisions such as 476 or 402-421,476"
        )));
    };
    let (session, (first, last)) = (Session::open_for_data(invocation)?, revisions.bounds());
    let place = Place::open(&session, given_prefix.unwrap_or_default())?;
    let (prefix, now) = (place.prefix, place.now.revision);
    if last > now {
        return Err(place.future(last));
    }
    let changes = place.changes();
    let Reverted { source, time_ms, authors, narrower_prefix, compacted } =
        session.block_on(revert::read(&changes, prefix, &revisions, now))?;
    let named = format!("revision{} {revisions}", if first == last { "" } else { "s" });
    if compacted > 0 {
        let problem = format!("the values before {named} are compacted");
        return Err(place.only_in_backup(&problem, &format!("--to-revision {}", 1.max(first - 1))));
    }
    if source.count == 0 {
        return Err(Failure::error(&format!(
            "no key under '{}' has changed in {named}",
            printable(prefix)
        )));
    }
    let flags = words(invocation, &[LEASES]);
    let command = |prefix: &[u8]| command_text::revert(&session, &revisions, prefix, &flags);
    // A row of `kv log PREFIX` spans what other clients have written elsewhere in the meantime.
    if let Some(narrower) = narrower_prefix.filter(|_| given_prefix.is_none()) {
        return Err(Failure::error(&format!(
            "a range begins and ends under '{0}', but has changed other keys in between. To revert \
             only the keys under '{0}', or all keys:\n  {1}\n  {2}",
            printable(&narrower),
            command(&narrower),
            command(b"")
        )));
    }

    let when = if time_ms == 0 { String::new() } else { format!(" of {}", report::time(time_ms)) };
    let by = if authors.is_empty() { "" } else { " by " };
    let heading = format!("reverting {named}{when}{by}{}", Vec::from_iter(authors).join(", "));
    let keys = source.common_prefix();
    let export = command_text::export(&session, keys, 1.max(first - 1));
    let target =
        Target { calls: &place.calls, header: place.now, new_prefix: None, is_source: Some(true) };
    let (again, export, changes) = (command(prefix), Some(export), Some(&changes));
    Job { invocation, session: &session, source, target, heading, again, export, changes }.run()
}
