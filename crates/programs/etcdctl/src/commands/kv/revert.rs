//! `kv revert`: undoes what some revisions have changed.

use retcd_command_line::{Action, Command, Failure, Invocation};

use super::apply::Job;
use super::command_text;
use super::flags::{DRY_RUN, LEASES, YES, words};
use super::place::Place;
use crate::print::printable;
use crate::session::Session;
use crate::transfer::report;
use crate::transfer::revert::{self, Reverted};
use crate::transfer::revisions::Revisions;

pub(super) const COMMAND: Command = Command {
    operands: "<revisions> [prefix] [options]",
    short: "Undoes the changes of some revisions",
    long: "Undoes the changes of some revisions, such as 476 or 402-421,476, which `kv log` shows. \
           With a prefix, which can also follow the revisions as in 402-421:app/, only keys under it are changed. \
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
    let mut parts = text.splitn(2, |byte| *byte == b':');
    let (text, own_prefix) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    if given_prefix.is_some_and(|given| !given.starts_with(own_prefix)) {
        return Err(Failure::bad_args("the prefix is not under the one after the revisions"));
    }
    let Some(revisions) = str::from_utf8(text).ok().and_then(Revisions::parse) else {
        let text = printable(text);
        return Err(Failure::bad_args(format!(
            "'{text}' is not a list of revisions such as 476 or 402-421,476"
        )));
    };
    let (session, (first, last)) = (Session::open_for_data(invocation)?, revisions.bounds());
    let place = Place::open(&session, given_prefix.unwrap_or(own_prefix))?;
    let (prefix, now) = (place.prefix, place.now.revision);
    if last > now {
        return Err(place.future(last));
    }
    let Reverted { source, time_ms, authors, compacted } =
        session.block_on(revert::read(&place.changes(), prefix, &revisions, now))?;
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
    let again = command_text::revert(&session, &revisions, prefix, &flags);
    let when = if time_ms == 0 { String::new() } else { format!(" of {}", report::time(time_ms)) };
    let by = if authors.is_empty() { "" } else { " by " };
    let heading = format!("reverting {named}{when}{by}{}", Vec::from_iter(authors).join(", "));
    // Only a single range has all its earlier values in one revision.
    let export = Some(match &revisions.ranges()[..] {
        [_] => command_text::export(&session, source.common_prefix(), 1.max(first - 1)),
        _ => command_text::snapshot(&session),
    });
    let target = place.target();
    Job { invocation, session: &session, source, target, heading, again, export, reverts: true }
        .run()
}
