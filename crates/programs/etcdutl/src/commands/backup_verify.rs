//! `backup verify`: reads a whole backup, and on request restores it and compares its hash.

use std::time::Duration;

use retcd_backup::plan::{Location, Role, Surveyed};
use retcd_backup::restore::{Work, prove};
use retcd_backup::{Error, Store, format_time, is_running, writer};
use retcd_command_line::units::size;
use retcd_command_line::{Action, Command, Failure, Flag, Invocation, write_out};
use retcd_go_format::duration;
use retcd_storage::encryption;

use super::backup::{self, ALLOW_UNENCRYPTED, CLUSTER, KEY_FILE, wait_for};
use crate::unfinished::Scratch;
use crate::{keys, progress};

const RESTORE: Flag = Flag::bool(
    "restore",
    "also restore into $TMPDIR, and compare with a hash that the running cluster recorded",
);

const MAX_LAG: Flag = Flag::duration(
    "max-lag",
    "10m0s",
    "fail if the backup ended longer ago than this; 0 = no limit",
);

pub(super) const COMMAND: Command = Command {
    operands: "<directory or URL>",
    short: "Reads a whole backup, and fails if it is damaged or has stopped",
    flags: &[KEY_FILE, ALLOW_UNENCRYPTED, CLUSTER, RESTORE, MAX_LAG],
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
        let disk_keys = keys::read(invocation)?;
        // The key exists only in this process, so SIGKILL leaves nothing that can be read.
        let disk_keys = if keys.is_some() { encryption::Keys::random() } else { disk_keys };
        let dir = Scratch::make()?;
        Some((dir.database(), disk_keys, dir))
    } else {
        None
    };
    let work = scratch.as_ref().map(|(database, keys, _)| Work { database, keys });
    let max_lag = Some(invocation.flags.duration(MAX_LAG.name)).filter(|lag| !lag.is_zero());
    let max_lag = max_lag.unwrap_or(Duration::MAX);
    let mut report = Report::default();
    wait_for(async {
        let store = Store::open(&String::from_utf8_lossy(location), false)?;
        let mut location = Location::survey(&store, keys.as_ref()).await?;
        only.map_or(Ok(()), |history| location.select(history))?;
        backup::warn_of_histories(&location);
        backup::warn_unless_chain(&mut location).await?;
        // Now, since reading a large backup takes a while.
        let now_ms = writer::now_ms();
        let roles = location.roles();
        let hint = if roles.len() > 1 {
            " (--cluster selects one; delete those of former clusters)"
        } else {
            ""
        };
        // The newest backup may be that of a failed attempt, while its successor cannot write.
        let mut is_written = false;
        for (surveyed, role) in location.histories.iter().zip(&roles) {
            if *role == Role::Current && roles.contains(&Role::Former) && !is_written {
                is_written = is_running(&store, keys.as_ref(), surveyed.plan.name()).await?;
            }
        }
        for (pair, _) in
            location.histories.windows(2).zip(&roles).filter(|it| *it.1 == Role::Earlier)
        {
            let (from, to) = (pair[0].extent.last.revision, pair[1].extent.first.revision);
            if from < to {
                eprintln!(
                    "cluster {}: the log between revisions {from} and {to} is missing",
                    pair[1].plan.name()
                );
            }
        }
        for (surveyed, role) in location.histories.iter_mut().zip(&roles) {
            match role {
                Role::Current => {
                    report
                        .failures
                        .extend(staleness(surveyed, now_ms, max_lag).map(|it| it + hint));
                    report.add(&store, surveyed, work).await?;
                }
                Role::Earlier if surveyed.unreadable.is_none() && surveyed.plan.has_had_copy() => {
                    report.add(&store, surveyed, None).await?;
                }
                Role::Earlier | Role::Former => {}
            }
        }
        let is_replaced = is_written && report.failures.is_empty() && report.damaged_objects == 0;
        let former = location.histories.iter().zip(roles).filter(|it| it.1 == Role::Former);
        report.lines.extend(former.map(|(it, _)| describe_former(&store, it, is_replaced)));
        Ok(())
    })?;
    write_out(report.lines.concat().as_bytes())?;
    if report.damaged_objects > 0 {
        report
            .failures
            .insert(0, format!("{} objects are damaged or unreadable", report.damaged_objects));
    }
    if report.failures.is_empty() {
        Ok(())
    } else {
        Err(Failure::error(&report.failures.join("; ")))
    }
}

fn describe_former(store: &Store, surveyed: &Surveyed<'_>, is_replaced: bool) -> String {
    let (history, end) = (surveyed.plan.name(), format_time(surveyed.extent.last.time_ms));
    let advice = if is_replaced {
        let location = store.location().trim_end_matches('/');
        format!("When you no longer need it, delete {location}/{history}/")
    } else {
        "Keep it for now: no cluster is writing an intact backup here".to_owned()
    };
    format!(
        "former cluster {history}: not checked; it ended at {end}, and never expires. {advice}\n"
    )
}

/// Why a history is not known to be current.
fn staleness(surveyed: &Surveyed<'_>, now_ms: i64, max_lag: Duration) -> Option<String> {
    let end_ms = surveyed.extent.spans.last()?.last.time_ms;
    let (history, end) = (surveyed.plan.name(), format_time(end_ms));
    let distance = Duration::from_millis(now_ms.abs_diff(end_ms));
    let text = duration::format(Duration::from_secs(distance.as_secs()));
    (distance > max_lag).then(|| {
        if end_ms < now_ms {
            format!("the backup of cluster {history} ended {text} ago, at {end}; see --max-lag")
        } else {
            format!("the backup of cluster {history} ends in {text}, at {end}: a clock is wrong")
        }
    })
}

impl Report {
    async fn add(
        &mut self,
        store: &Store,
        surveyed: &mut Surveyed<'_>,
        work: Option<Work<'_>>,
    ) -> Result<(), Error> {
        let history = surveyed.plan.name();
        if surveyed.unreadable.is_some() {
            self.failures
                .push(format!("cluster {history} cannot be read (--cluster selects another)"));
            return Ok(());
        }
        let progress = progress::of_backup_reads("verify", store);
        surveyed.verify().await?;
        drop(progress);
        let (shortfall, end) = (backup::shortfall(surveyed), backup::describe_end(surveyed));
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
        if let Some(end) = end {
            eprintln!("{end}");
        }
        let is_intact = plan.faults().is_empty() && shortfall.is_none();
        let state = if is_intact { "all can be read" } else { "DAMAGED OR UNREADABLE" };
        let gaps = extent.spans.len().saturating_sub(1) + usize::from(shortfall.is_some());
        let bytes = size(i64::try_from(plan.bytes()).unwrap_or(i64::MAX));
        self.lines.push(format!("cluster {history}: {state}, {gaps} gaps, {bytes}\n"));
        self.damaged_objects += plan.faults().len();
        if let Some(work) = work.filter(|_| shortfall.is_none()) {
            let _progress = progress::of_backup_reads("restore", store);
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
