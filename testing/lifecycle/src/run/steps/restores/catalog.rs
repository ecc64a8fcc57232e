//! The histories at a backup location: listing, verifying, and choosing one for a restore.

use std::time::SystemTime;

use retcd_go_format::time::parse_rfc3339;

use super::timeline::Goal;
use crate::run::Run;
use crate::run::backup_location::BackupLocation;
use crate::run::commands::Output;
use crate::run::host::Affiliation;
use crate::run::steps::recovery::{ACCEPT_LOSS, words};
use crate::run::stop::{Outcome, finding, unmet, violated};
use crate::story::{Point, Program};

pub(super) const NO_QUESTION: &str = "a restore that stops short does not ask to accept the loss";
const NOT_LISTED: &str = "`backup list` does not reach the cluster's revision";

/// How the histories at the backup location are related.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::run) enum Lineage {
    /// A restore must not ask for `--cluster`.
    Chain,
    Unknown,
    /// A restore must ask for `--cluster`.
    Forked,
}

impl Lineage {
    /// Notes a step that may start a history whose parent is not in the backup.
    pub(in crate::run) fn blur(&mut self) {
        if *self == Lineage::Chain {
            *self = Lineage::Unknown;
        }
    }
}

/// A row of `backup list`, with the end of its span.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) history: String,
    revision: i64,
    time: SystemTime,
}

impl Row {
    fn parse(line: &str) -> Option<Row> {
        let cells: Vec<_> = line.split(", ").collect();
        let [history, _, _, revision, time, ..] = cells[..] else { return None };
        Some(Row {
            history: history.to_owned(),
            revision: revision.parse().ok()?,
            time: parse_rfc3339(time)?,
        })
    }
}

impl Run {
    /// Runs a subcommand of `etcdutl backup`.
    pub(super) async fn inspect_backup(
        &self,
        location: &BackupLocation,
        args: &[&str],
    ) -> Outcome<Output> {
        let mut args = words(&[&["backup"], args, &[&location.url()]].concat());
        args.extend(location.key_flag());
        self.etcdutl(Program::Current, &args, &[]).await
    }

    /// The rows of `backup list`, the most recently written one last.
    pub(super) async fn backup_rows(&self) -> Outcome<Vec<Row>> {
        let output = self.inspect_backup(&self.settings.backup, &["list"]).await?;
        let mut rows: Vec<_> = output.stdout.lines().filter_map(Row::parse).collect();
        if rows.is_empty() {
            output.expect()?;
        }
        rows.sort_by_key(|row| row.time);
        Ok(rows)
    }

    /// The most recently written history, which must have reached a revision.
    pub(in crate::run) async fn live_history(&self, revision: i64) -> Outcome<String> {
        let row = self.recent_rows().await?.pop().filter(|row| row.revision >= revision);
        row.map(|row| row.history).ok_or_else(|| unmet(NOT_LISTED, revision))
    }

    /// The history of an idle cluster at this revision.
    pub(super) async fn history_ending_at(&self, revision: i64) -> Outcome<String> {
        let row = self.recent_rows().await?.into_iter().rfind(|row| row.revision == revision);
        row.map(|row| row.history).ok_or_else(|| unmet(NOT_LISTED, revision))
    }

    /// Omits histories that have ended, which may have the same revisions as the present one.
    async fn recent_rows(&self) -> Outcome<Vec<Row>> {
        let mut rows = self.backup_rows().await?;
        rows.retain(|row| Some(row.time) > self.expected.last_fork);
        Ok(rows)
    }

    /// Verifies the last history of a chain, and otherwise the given one.
    pub(in crate::run) async fn verify_backup(
        &self,
        location: &BackupLocation,
        history: &str,
        flags: &[&str],
    ) -> Outcome<Output> {
        let mut args = [&["verify"], flags].concat();
        if self.lineage != Lineage::Chain {
            args.extend(["--cluster", history]);
        }
        self.inspect_backup(location, &args).await
    }

    /// Whether a restore without `--cluster` asks for that flag. Checks that against the lineage.
    pub(in crate::run) fn must_choose_history(&mut self, output: &Output) -> bool {
        // Any refusal in the newest history of a chain mentions the flag for the earlier ones.
        let asks = !output.is_success
            && output.stderr.contains("--cluster")
            && !output.stderr.contains("Earlier histories can be chosen");
        let summary = match self.lineage {
            Lineage::Chain if asks => "a restore asks for `--cluster` although there is one chain",
            Lineage::Forked if output.is_success => "a restore chooses among forked histories",
            Lineage::Chain | Lineage::Unknown | Lineage::Forked => return asks,
        };
        self.record(finding(summary, &output.stderr));
        asks
    }

    /// Restores an intact backup on one of these `members`, with the further flags that the command
    /// asks for. Returns the arguments for the other members.
    pub(super) async fn restore_goal(
        &mut self,
        location: &BackupLocation,
        goal: &Goal,
        slot: usize,
        members: &[usize],
    ) -> Outcome<Vec<String>> {
        let mut args = location.restore_args();
        args.extend(goal.flag.clone());
        // The backup of a stopped cluster cannot show that it has the last deletion.
        if goal.point == Point::BeforeDelete && self.hosts[slot].affiliation == Affiliation::Main {
            args.push(ACCEPT_LOSS.to_owned());
        }
        let mut output = self.create_data_dir(&args, slot, members).await?;
        if self.must_choose_history(&output) {
            args.push(format!("--cluster={}", goal.checkpoint.history));
            output = self.create_data_dir(&args, slot, members).await?;
        }
        if goal.point == Point::Future {
            if output.is_success || !output.stderr.contains(ACCEPT_LOSS) {
                return Err(violated(NO_QUESTION, output.stderr));
            }
            args.push(ACCEPT_LOSS.to_owned());
            output = self.create_data_dir(&args, slot, members).await?;
        }
        if !output.is_success {
            return Err(violated("an intact backup is not restored", output.stderr));
        }
        let (found, wanted) = (restored_revision(&output)?, goal.checkpoint.revision);
        if found != wanted {
            let summary = "a restore succeeds with another revision than that of its target";
            return Err(violated(summary, format_args!("{found} instead of {wanted}")));
        }
        // A late host also finds the backup of the new cluster.
        if args.iter().all(|arg| !arg.starts_with("--cluster")) {
            args.push(format!("--cluster={}", goal.checkpoint.history));
        }
        Ok(args)
    }
}

/// The revision that a successful `etcdutl restore` has logged.
pub(super) fn restored_revision(output: &Output) -> Outcome<i64> {
    let line = output.stderr.lines().find(|line| line.contains("restored a backup"));
    let revision = line.and_then(|line| number_after(line, "\"revision\": \""));
    revision.ok_or_else(|| violated("a restore does not log its revision", &output.stderr))
}

/// Requires that `backup verify` has predicted the revision of a restore.
pub(super) fn expect_prediction(verified: &Output, history: &str, revision: i64) -> Outcome {
    let label = format!("cluster {history}: restorable up to revision ");
    if number_after(&verified.stderr, &label) == Some(revision) {
        return Ok(());
    }
    let detail = format!("{revision} is restorable, and it says: {}", verified.stderr);
    Err(violated("`backup verify` names another revision than a restore reaches", detail))
}

fn number_after(text: &str, label: &str) -> Option<i64> {
    text.split_once(label)?.1.split(|it: char| !it.is_ascii_digit()).next()?.parse().ok()
}
