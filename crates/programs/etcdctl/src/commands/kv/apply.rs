//! What the `kv` commands that write share: plan, check, preview, ask, write and report.

use std::io::IsTerminal;
use std::pin::pin;

use retcd_command_line::{Exit, Failure, Invocation, write_err};

use super::command_text::{self, cluster, etcdctl, with_operand};
use super::flags::{DELETE, DRY_RUN, LEASES, OVERWRITE, YES, is_on};
use crate::failure;
use crate::interrupts::Interrupts;
use crate::print::{without_controls, write_out};
use crate::session::Session;
use crate::transfer::changes::Changes;
use crate::transfer::plan::{Options, Plan, Target, plan};
use crate::transfer::report::{self, Preview, say};
use crate::transfer::revert::{Deleted, deleted_by_others};
use crate::transfer::revisions::Revisions;
use crate::transfer::source::Source;
use crate::transfer::writer::{Outcome, Writer};
use crate::transfer::{Action, Entry, checks};

const EXIT_HAS_CHANGES: Exit = Exit::Child(8);
const SAVE: &str = "A compaction would remove the source. To save it first";

pub(super) struct Job<'a> {
    pub(super) invocation: &'a Invocation,
    /// Of the destination.
    pub(super) session: &'a Session,
    pub(super) source: Source,
    pub(super) target: Target<'a>,
    /// What the command does, such as "restoring revision 4".
    pub(super) heading: String,
    /// The command that finishes an interrupted run.
    pub(super) again: String,
    /// The command that saves the source, if that is in the destination's history.
    pub(super) export: Option<String>,
    pub(super) reverts: bool,
}

impl Job<'_> {
    pub(super) fn run(mut self) -> Result<(), Failure> {
        let (session, is_on) = (self.session, |flag| is_on(self.invocation, flag));
        let (is_json, is_dry) = (session.printer.simple_or_json()?, is_on(&DRY_RUN));
        let preview = match (is_dry, is_json) {
            (true, _) => Preview::Full,
            (false, true) => Preview::Keys,
            (false, false) => Preview::Short,
        };
        let reverts = self.reverts;
        let options = Options {
            overwrites: reverts || is_on(&OVERWRITE),
            deletes: is_on(&DELETE),
            has_leases: is_on(&LEASES),
            reverts,
        };
        let (prefix, cluster) =
            (self.source.renamed_prefix(self.target.new_prefix), cluster(session));
        let plan = session.block_on(plan(&mut self.source, &self.target, options, preview))?;
        let revision = std::mem::take(&mut self.source).header.map(|header| header.revision);
        if !is_json {
            say(&format!("In {cluster}, {}.", self.heading))?;
            report::print_plan(&plan, preview)?;
        }
        let refusal = match plan.counts.writes() {
            0 if reverts && plan.equal + plan.counts.of(Action::Conflict) == 0 => {
                Some(Err(Failure::error(&"nothing was reverted: all keys are skipped")))
            }
            0 if is_json || plan.counts.of(Action::Conflict) > 0 => Some(conflicts(&plan, 0)),
            0 => Some(say("Nothing to change.")),
            _ if is_dry => Some(Err(Failure::silent(EXIT_HAS_CHANGES))),
            _ => {
                let asked = || if is_on(&YES) { Ok(()) } else { confirm(is_json, &cluster) };
                self.check(&plan, &prefix).and_then(|()| asked()).err().map(Err)
            }
        };
        if let Some(result) = refusal {
            if is_json {
                report::print_json(revision, &plan, &Outcome::default(), &[("cluster", &cluster)])?;
            }
            return result;
        }

        let (outcome, written) = self.write(&plan, &prefix)?;
        let commands = self.commands(&outcome, &prefix, written.is_ok());
        if is_json {
            let mut texts = vec![("cluster", &*cluster)];
            texts.extend(commands.iter().map(|(name, _, command)| (*name, &**command)));
            report::print_json(revision, &plan, &outcome, &texts)?;
        } else {
            report::print_conflicts(&outcome)?;
            let state = match (&written, conflicts(&plan, outcome.conflict_count)) {
                (Ok(()), Ok(())) => "Done:",
                (Ok(()), Err(_)) => "Done in part:",
                (Err(_), _) => "Stopped after at least",
            };
            say(&format!("{state} {}.", report::writes(&outcome.written)))?;
            for (_, label, command) in commands {
                write_out(format!("{label}: {command}\n").as_bytes())?;
            }
        }
        written?;
        conflicts(&plan, outcome.conflict_count)
    }

    fn check(&self, plan: &Plan, prefix: &[u8]) -> Result<(), Failure> {
        self.session.block_on(checks::permission(self.target.calls, plan, prefix))?;
        let Some(lack) = self.session.block_on(checks::lack_of_space(self.target.calls, plan))?
        else {
            return Ok(());
        };
        let save = self.export.as_ref().map_or_default(|export| format!(". {SAVE}:\n  {export}"));
        Err(Failure::error(&format!("nothing was changed: {lack}{save}")))
    }

    /// What the user may want to run next, each with its name in JSON and its label.
    fn commands(
        &self,
        outcome: &Outcome,
        prefix: &[u8],
        is_finished: bool,
    ) -> Vec<(&'static str, &'static str, String)> {
        let undo = command_text::revert(self.session, &outcome.revisions, prefix, "");
        let mut commands = Vec::from_iter((!undo.is_empty()).then_some(("undo", "To undo", undo)));
        if outcome.in_doubt > 0 {
            let since = format!(" --since {}", self.target.header.revision + 1);
            let log = with_operand(&etcdctl(self.session, "log"), prefix, &since);
            commands.push((
                "in_doubt",
                "A write is unconfirmed, so an undo may miss some writes. To find them",
                log,
            ));
        }
        if !is_finished {
            let reads_stdin =
                self.invocation.command().name == "import" && self.invocation.args[0] == b"-";
            let label = if reads_stdin { "To finish, with the same input" } else { "To finish" };
            commands.push(("finish", label, self.again.clone()));
            commands.extend(self.export.clone().map(|export| ("export", SAVE, export)));
        }
        commands
    }

    /// Also returns why steps are left. The first signal waits for the transactions in flight.
    fn write(&self, plan: &Plan, prefix: &[u8]) -> Result<(Outcome, Result<(), Failure>), Failure> {
        let (calls, none) = (self.target.calls, Revisions::default());
        let deleted = self.session.block_on(self.deleted_meanwhile(plan, prefix, &none))?;
        let (mut interrupts, writer) =
            (Interrupts::listen()?, Writer::new(calls, deleted.keys.into_keys().collect()));
        let interrupted = || Err(Failure::new(Exit::Interrupted, "interrupted"));
        let write = async {
            let written = writer.apply(plan).await;
            let is_finished = writer.outcome.borrow().settled() == plan.counts.writes();
            calls.resume();
            let checked = self.delete_revived(plan, prefix, &writer).await;
            written?;
            if is_finished { checked } else { interrupted() }
        };
        let result = self.session.block_on(async {
            let mut writing = pin!(write);
            tokio::select! {
                result = &mut writing => return result,
                () = interrupts.next() => calls.stop(),
            }
            tokio::select! {
                result = writing => result.or_else(|_| interrupted()),
                () = interrupts.next() => interrupted(),
            }
        });
        Ok((writer.outcome.into_inner(), result))
    }

    /// For a revert that creates keys, what other clients have deleted since the plan.
    async fn deleted_meanwhile(
        &self,
        plan: &Plan,
        prefix: &[u8],
        own: &Revisions,
    ) -> Result<Deleted, Failure> {
        if !self.reverts || plan.counts.of(Action::Create) == 0 {
            return Ok(Deleted::default());
        }
        let now = self.target.calls.header(prefix).await.map_err(|it| failure::request(&it))?;
        let revisions = self.target.header.revision + 1..=now.revision;
        if revisions.is_empty() || *own == Revisions::of(revisions.clone()) {
            return Ok(Deleted::default());
        }
        // The member that served the plan may have failed since.
        let changes = Changes::open(self.session, self.target.calls, prefix, now.revision).await;
        deleted_by_others(&changes, prefix, revisions, own).await
    }

    /// Takes back the creation of keys that another client had deleted just before.
    async fn delete_revived(
        &self,
        plan: &Plan,
        prefix: &[u8],
        writer: &Writer<'_>,
    ) -> Result<(), Failure> {
        let own = writer.outcome.borrow().revisions.clone();
        let deleted = self.deleted_meanwhile(plan, prefix, &own).await?;
        for (key, mod_revision) in deleted.keys.into_iter().filter(|it| it.1 > 0) {
            let step =
                Entry { key, mod_revision, action: Action::Delete.into(), ..Entry::default() };
            writer.add_conflict(&step, "was deleted by another client, and is deleted again")?;
            // Only a second signal ends this.
            self.target.calls.resume();
            writer.write(vec![step]).await?;
        }
        if deleted.is_incomplete {
            return Err(Failure::error(
                &"a compaction hides whether another client had deleted a created key meanwhile",
            ));
        }
        Ok(())
    }
}

/// Fails if the plan has left out keys of other clients, or the writer has left out `unwritten`.
fn conflicts(plan: &Plan, unwritten: u64) -> Result<(), Failure> {
    let planned = plan.counts.of(Action::Conflict);
    match (planned + unwritten, planned + plan.counts.writes()) {
        (0, _) => Ok(()),
        (count, all) => Err(Failure::error(&format!("{count} of {all} changes were not made"))),
    }
}

/// Asks on the terminal. JSON is printed only at the end, so it has no preview to confirm.
fn confirm(is_json: bool, cluster: &str) -> Result<(), Failure> {
    if is_json || !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return Err(Failure::error(&"nothing was changed; add --yes to apply the changes"));
    }
    write_err(format!("This changes {}. Apply? [y/N] ", without_controls(cluster)).as_bytes());
    let mut answer = String::new();
    let is_read = std::io::stdin().read_line(&mut answer).is_ok();
    if is_read && ["y", "yes"].contains(&&*answer.trim().to_lowercase()) {
        return Ok(());
    }
    Err(Failure::error(&"nothing was changed"))
}
