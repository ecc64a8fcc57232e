//! Rules for the errors in a member's status: alarms, the backup, and the rest.
//!
//! Alarms are taken from the status because listing them needs a quorum, and in etcd appends to the log.

use retcd_api::error::RpcError;

use super::fixes::{choose_a_copy, compact, defragment, etcdctl, read_log, replace, shell};
use crate::doctor::facts::{Facts, MemberFacts};
use crate::doctor::report::Severity::{Critical, Warning};
use crate::doctor::report::{Check, Fix};

/// As in the recommended alert.
const BACKUP_LAG_MAX_SECONDS: i64 = 60;
/// Parts of the errors whose conditions other rules report.
const COVERED: [&str; 5] = [
    "alarm:",
    "waits for contact with a leader",
    "lags behind the leader",
    "too few voters are caught up",
    "copy of the data is left",
];

pub(super) fn alarms(facts: &Facts, check: &mut Check) {
    // Alarms are replicated, so the newest status has all of them.
    let statuses = facts.with_keys().filter_map(MemberFacts::status);
    let Some(status) = statuses.max_by_key(|status| status.raft_applied_index) else {
        for member in facts.with_keys() {
            check.require(member, &member.seen.status);
        }
        return;
    };
    let alarms = |kind| {
        status.errors.iter().filter(move |error| error.contains("alarm:") && error.contains(kind))
    };
    let disarm = etcdctl(facts, &["alarm", "disarm"]);
    if alarms("NOSPACE").next().is_some() {
        let message = "The NOSPACE alarm is active, so the cluster rejects puts.".to_owned();
        let advice = "Delete unneeded keys or raise --quota-backend-bytes. Then discard the history, defragment and disarm the alarm.";
        let members = facts.with_keys().filter(|it| it.is_up() && !it.member.is_learner);
        let commands = compact(facts).into_iter().chain(members.map(defragment));
        // The command would disarm CORRUPT too.
        let disarm = alarms("CORRUPT").next().is_none().then(|| disarm.clone());
        check.report("alarm-nospace", Critical, message, Fix::new(advice, commands.chain(disarm)));
    }
    for alarm in alarms("CORRUPT") {
        let id = alarm.split([':', ' ']).find_map(|word| word.parse::<u64>().ok());
        let message = |name: &str| {
            format!("The CORRUPT alarm is active for {name}, so the cluster rejects writes.")
        };
        match facts.members.iter().find(|it| Some(it.id()) == id) {
            Some(member) if facts.voters().count() > 2 => {
                let mut fix = replace(facts, member);
                fix.commands.push(disarm.clone());
                check.report("alarm-corrupt", Critical, message(&member.name), fix).about(member);
            }
            None if id.is_some() && facts.missing_list.is_none() => {
                let fix =
                    Fix::new("If the hashes check has passed, disarm the alarm.", [disarm.clone()]);
                check.report("alarm-corrupt", Critical, message("a removed member"), fix);
            }
            member => {
                let name = member.map_or("an unknown member", |it| &it.name);
                check.report("alarm-corrupt", Critical, message(name), choose_a_copy(facts));
            }
        }
    }
}

pub(super) fn errors(facts: &Facts, check: &mut Check) {
    for member in &facts.members {
        let Some(status) = check.require(member, &member.seen.status) else { continue };
        let is_covered = |error: &str| {
            is_about_backup(error)
                || error == RpcError::NoLeader.message()
                || COVERED.iter().any(|part| error.contains(part))
                || member.is_shadow() && error.contains("shadow")
        };
        for error in status.errors.iter().filter(|error| !is_covered(error)) {
            let (id, severity, problem, fix) = if error.contains("no space left") {
                let fix = Fix::new(
                    "On its host, free space on the disk, or enlarge it.",
                    [shell(&["df", "-h"])],
                );
                ("disk-full", Critical, "has a full disk", fix)
            } else if error.contains("are damaged") || error.contains("has lost entries") {
                let fix = if facts.has_quorum()
                    && facts.voters().count() > 2
                    && member.kind() != "arbiter"
                {
                    replace(facts, member)
                } else {
                    Fix::new(
                        "Keep all data directories, and follow the recovery advice in its log.",
                        [read_log()],
                    )
                };
                let problem = if error.contains("are damaged") {
                    "has damaged files"
                } else {
                    "lacks log entries; before you replace it, check that it runs on the right --data-dir"
                };
                ("member-damaged", Critical, problem, fix)
            } else {
                (
                    "member-error",
                    Warning,
                    "reports an error",
                    Fix::new("On its host, read the log.", [read_log()]),
                )
            };
            let message = format!("{} {problem}.", member.name);
            check.report(id, severity, message, fix).about(member).detail = Some(error.clone());
        }
    }
}

pub(super) fn backup(facts: &Facts, check: &mut Check) {
    let is_writer = |member: &MemberFacts| member.metric("retcd_backup_is_writing") == Some(1);
    let mut members: Vec<_> = facts.with_keys().collect();
    // All members share one backup, and its writer knows the cause of a problem.
    members.sort_by_key(|it| !is_writer(it));
    for member in &members {
        let error =
            member.status().and_then(|it| it.errors.iter().find(|error| is_about_backup(error)));
        let lag = member.metric("retcd_backup_lag_seconds").unwrap_or(0);
        let message = if lag > BACKUP_LAG_MAX_SECONDS {
            format!("The backup lacks the writes of the last {lag} s.")
        } else if error.is_some() || member.metric("retcd_backup_has_problem") == Some(1) {
            format!("{} reports that the backup is failing or out of date.", member.name)
        } else {
            continue;
        };
        let advice =
            "Save a snapshot now. Then repair the storage at --backup-url, or the access to it.";
        let fix = Fix::new(advice, [etcdctl(facts, &["snapshot", "save", "snapshot.db"])]);
        check.report("backup-stale", Warning, message, fix).about(member).detail = error.cloned();
        return;
    }
    if !members.into_iter().any(is_writer) {
        check.skip(
            "no member is seen writing a continuous backup, and the age of snapshots is unknown",
        );
    }
}

fn is_about_backup(error: &str) -> bool {
    error.starts_with("etcdserver: backup:") || error.starts_with("etcdserver: the backup ")
}
