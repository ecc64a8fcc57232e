//! What `kv import`, `copy` and `restore` share: plan, preview, ask, write and report.

use std::io::IsTerminal;
use std::pin::pin;

use retcd_command_line::{Exit, Failure, Invocation, write_err};

use super::command_text::{etcdctl, with_operand};
use super::{DELETE, DRY_RUN, LEASES, OVERWRITE, YES};
use crate::failure;
use crate::interrupts::Interrupts;
use crate::print::write_out;
use crate::session::Session;
use crate::transfer::Action;
use crate::transfer::plan::{Options, Plan, Target, plan};
use crate::transfer::report::{self, Preview, say};
use crate::transfer::source::Source;
use crate::transfer::writer::{Outcome, Writer, check_permission};

const EXIT_HAS_CHANGES: Exit = Exit::Child(8);

pub(super) struct Job<'a> {
    pub(super) invocation: &'a Invocation,
    /// Of the destination.
    pub(super) session: &'a Session,
    pub(super) source: Source,
    pub(super) target: Target<'a>,
    /// The first line of the preview.
    pub(super) heading: String,
    /// The command that finishes an interrupted run.
    pub(super) again: String,
    pub(super) reads_stdin: bool,
}

impl Job<'_> {
    pub(super) fn run(mut self) -> Result<(), Failure> {
        let (flags, session) = (&self.invocation.flags, self.session);
        let (is_json, is_dry) = (session.printer.simple_or_json()?, flags.bool(DRY_RUN.name));
        let preview = match (is_json, is_dry) {
            (true, _) => Preview::Json,
            (false, true) => Preview::Full,
            (false, false) => Preview::Short,
        };
        let options = Options {
            overwrites: flags.bool(OVERWRITE.name),
            deletes: flags.bool(DELETE.name),
            has_leases: flags.bool(LEASES.name),
        };
        let prefix = self.target.prefix(&self.source);
        if !is_dry {
            session.block_on(check_permission(self.target.calls, &prefix))?;
        }
        let plan = session.block_on(plan(&mut self.source, &self.target, options, preview))?;
        // A file without a header may have keys that share no prefix.
        let has_undo = !prefix.is_empty() || self.source.header.is_some();
        if self.source.count == 0 {
            self.heading += " The source has no keys.";
        }
        let revision = std::mem::take(&mut self.source).header.map(|header| header.revision);
        if !is_json {
            say(&self.heading)?;
            report::print_plan(&plan, preview)?;
        }
        let refusal = match plan.counts.writes() {
            0 => Some(if is_json { Ok(()) } else { say("Nothing to change.") }),
            _ if is_dry => Some(Err(Failure::silent(EXIT_HAS_CHANGES))),
            _ if flags.bool(YES.name) => None,
            _ => confirm(is_json).err().map(Err),
        };
        if let Some(result) = refusal {
            if is_json {
                report::print_json(revision, &plan, &Outcome::default(), &[])?;
            }
            return result;
        }

        // Before the first write, since a killed command prints nothing.
        let undo = if has_undo { self.undo_command(&plan, &prefix)? } else { String::new() };
        match (is_json, has_undo) {
            (true, _) => {}
            (false, true) => write_out(format!("To undo: {undo}\n").as_bytes())?,
            (false, false) => say("The keys share no prefix, so no command can undo this.")?,
        }
        let (outcome, written) = self.write(&plan)?;
        let (counts, is_finished) = (report::writes(&outcome.written), written.is_ok());
        if is_json {
            let texts = [("undo", &*undo), ("finish", if is_finished { "" } else { &self.again })];
            report::print_json(revision, &plan, &outcome, &texts)?;
        } else if is_finished {
            report::print_conflicts(&outcome)?;
            let state = if outcome.conflict_count == 0 { "Done" } else { "Done in part" };
            say(&format!("{state}: {counts}."))?;
        } else {
            report::print_conflicts(&outcome)?;
            say(&format!("Stopped after at least {counts}."))?;
            let input = if self.reads_stdin { ", with the same input" } else { "" };
            write_out(format!("To finish{input}: {}\n", self.again).as_bytes())?;
        }
        written?;
        match outcome.conflict_count {
            0 => Ok(()),
            count => Err(Failure::error(&format!(
                "{count} of {} changes were not made",
                plan.counts.writes()
            ))),
        }
    }

    /// It has only the flags that the plan needs, so that it reverts few changes of other clients.
    fn undo_command(&self, plan: &Plan, prefix: &[u8]) -> Result<String, Failure> {
        let now = self.session.block_on(self.target.calls.header(prefix));
        let mut flags =
            format!(" --rev {}", now.map_err(|error| failure::request(&error))?.revision);
        for (action, flag) in [(Action::Overwrite, OVERWRITE), (Action::Create, DELETE)] {
            if plan.counts.of(action) > 0 {
                flags.extend([" --", flag.name]);
            }
        }
        Ok(with_operand(&etcdctl(self.session, "restore"), prefix, &flags))
    }

    /// Also returns why steps are left. The first signal waits for the transactions in flight.
    fn write(&self, plan: &Plan) -> Result<(Outcome, Result<(), Failure>), Failure> {
        let (mut interrupts, calls) = (Interrupts::listen()?, self.target.calls);
        let writer = Writer::new(calls);
        let result = self.session.block_on(async {
            let mut writing = pin!(writer.apply(plan));
            tokio::select! {
                result = &mut writing => return result,
                () = interrupts.next() => calls.stop(),
            }
            tokio::select! {
                _ = writing => {}
                () = interrupts.next() => {}
            }
            Ok(())
        });
        let outcome = writer.outcome.into_inner();
        let result = match result {
            Ok(()) if outcome.settled() < plan.counts.writes() => {
                Err(Failure::new(Exit::Interrupted, "interrupted"))
            }
            result => result,
        };
        Ok((outcome, result))
    }
}

/// Asks on the terminal. JSON is printed only at the end, so it has no preview to confirm.
fn confirm(is_json: bool) -> Result<(), Failure> {
    if is_json || !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Err(Failure::error(&"nothing was changed; add --yes to apply the changes"));
    }
    write_err(b"Apply? [y/N] ");
    let mut answer = String::new();
    let is_read = std::io::stdin().read_line(&mut answer).is_ok();
    if is_read && ["y", "yes"].contains(&&*answer.trim().to_lowercase()) {
        return Ok(());
    }
    Err(Failure::error(&"nothing was changed"))
}
