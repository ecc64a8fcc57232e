//! `backup verify`: reads a whole backup, and on request restores it and compares its hash.

use retcd_backup::plan::{Location, Surveyed};
use retcd_backup::restore::{Work, prove};
use retcd_backup::{Error, Store};
use retcd_command_line::units::size;
use retcd_command_line::{Action, Command, Failure, Flag, Invocation, write_out};

use super::backup::{self, ALLOW_UNENCRYPTED, CLUSTER, KEY_FILE, wait_for};
use crate::keys;
use crate::unfinished;

const RESTORE: Flag = Flag::bool(
    "restore",
    "also restore into $TMPDIR, and compare with a hash that the running cluster recorded",
);

pub(super) const COMMAND: Command = Command {
    operands: "<directory or URL>",
    short: "Reads a whole backup and reports damage",
    flags: &[KEY_FILE, ALLOW_UNENCRYPTED, CLUSTER, RESTORE],
    takes_files: true,
    ..Command::new("verify", "", Action::Run(run))
};

#[derive(Default)]
struct Report {
    lines: Vec<String>,
    damaged_objects: usize,
    failures: Vec<String>,
}

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let [location] = invocation.args.as_slice() else { return Err(invocation.wrong_count("1")) };
    let (keys, only) = (backup::keys(invocation)?, backup::selected(invocation)?);
    let scratch = if invocation.flags.bool(RESTORE.name) {
        let keys = keys::read(invocation)?;
        let dir = tempfile::TempDir::with_prefix("etcdutl-verify-");
        let dir = dir.map_err(|error| Failure::error(&format!("$TMPDIR: {error}")))?;
        let on_signal = unfinished::remove_on_signal(vec![dir.path().to_owned()])?;
        Some((dir, keys, on_signal))
    } else {
        None
    };
    let work = scratch.as_ref().map(|(dir, keys, _)| Work { dir: dir.path(), keys });
    let mut report = Report::default();
    wait_for(async {
        let store = Store::open(&String::from_utf8_lossy(location), false)?;
        let mut location = Location::read(&store, keys.as_ref()).await?;
        only.map_or(Ok(()), |history| location.select(history))?;
        backup::warn_of_histories(&location);
        backup::warn_unless_chain(&location);
        for surveyed in &mut location.histories {
            report.add(surveyed, work).await?;
        }
        Ok(())
    })?;
    write_out(report.lines.concat().as_bytes())?;
    if report.damaged_objects > 0 {
        report.failures.insert(0, format!("{} objects are damaged", report.damaged_objects));
    }
    if report.failures.is_empty() {
        Ok(())
    } else {
        Err(Failure::error(&report.failures.join("; ")))
    }
}

impl Report {
    async fn add(
        &mut self,
        surveyed: &mut Surveyed<'_>,
        work: Option<Work<'_>>,
    ) -> Result<(), Error> {
        let history = surveyed.plan.name();
        if surveyed.unreadable.is_some() {
            self.failures
                .push(format!("cluster {history} cannot be read (--cluster selects another)"));
            return Ok(());
        }
        surveyed.verify().await?;
        let shortfall = backup::shortfall(surveyed);
        let Surveyed { plan, extent, .. } = surveyed;
        for fault in plan.faults() {
            eprintln!("{fault}");
        }
        for copy in plan.incomplete_copies() {
            eprintln!("{history}/copies/{copy} is incomplete, and is not used");
        }
        for pair in extent.spans.windows(2) {
            let (from, to) = (pair[0].last.revision, pair[1].first.revision);
            eprintln!("cluster {history}: the log between revisions {from} and {to} is missing");
        }
        if let Some(span) = extent.spans.last() {
            eprintln!("cluster {history}: restorable up to revision {}", span.last.revision);
        }
        let is_intact = plan.faults().is_empty() && shortfall.is_none();
        let state = if is_intact { "all can be read" } else { "DAMAGED" };
        let gaps = extent.spans.len().saturating_sub(1) + usize::from(shortfall.is_some());
        let bytes = size(i64::try_from(plan.bytes()).unwrap_or(i64::MAX));
        self.lines.push(format!("cluster {history}: {state}, {gaps} gaps, {bytes}\n"));
        self.damaged_objects += plan.faults().len();
        if let Some(work) = work.filter(|_| shortfall.is_none()) {
            match prove(plan, work).await {
                Ok(proof) => self.lines.push(format!(
                    "cluster {history}: restored; matches the cluster's hash at revision {}\n",
                    proof.revision
                )),
                Err(error) => self.failures.push(error.to_string()),
            }
        }
        self.failures.extend(shortfall);
        Ok(())
    }
}
