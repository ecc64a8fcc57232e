//! Rules for the conditions that members report: alarms, the backup, and the rest.
//!
//! Alarms are not listed by their own call, which needs a quorum, and in etcd appends to the log.

use crate::condition::{Code, ConditionSeverity};
use crate::facts::{Facts, MemberFacts};
use crate::plan::{Action, Remedy, Step};
use crate::report::Check;
use crate::report::Severity::{Critical, Warning};
use crate::shell::read_log;

/// As in the recommended alert.
const BACKUP_LAG_MAX_SECONDS: i64 = 60;

pub(super) fn alarms(facts: &Facts, check: &mut Check) {
    if !facts.with_keys().any(|it| it.serves_reads() && it.conditions.is_ok()) {
        check.skip("no member with a quorum has reported its alarms");
    }
    if !facts.alarms(Code::AlarmNospace).is_empty() {
        let message = "The NOSPACE alarm is active, so the cluster rejects puts.".to_owned();
        let defragments = facts.members.iter().map(MemberFacts::id).collect();
        let remedy = Remedy::Space { compacts: true, defragments };
        check.report("alarm-nospace", Critical, message, remedy);
    }
    for id in facts.alarms(Code::AlarmCorrupt) {
        let member = facts.member(id);
        let is_outlier = facts.comparison().names(id);
        let subject = match member {
            Some(member) if is_outlier => format!(" for {}", member.name),
            None if id != 0 && facts.list.is_some() => " for a removed member".to_owned(),
            _ => String::new(),
        };
        let doubt = member.filter(|_| !is_outlier).map_or_else(String::new, |it| {
            format!(" It names {}, but a corrupt leader may blame a healthy member.", it.name)
        });
        let message =
            format!("The CORRUPT alarm is active{subject}, so the cluster rejects writes.{doubt}");
        let finding = check.report("alarm-corrupt", Critical, message, Remedy::Data);
        finding.member = member.filter(|_| is_outlier).map(MemberFacts::hex_id);
    }
}

pub(super) fn errors(facts: &Facts, check: &mut Check) {
    for member in &facts.members {
        for condition in check.require(member, &member.conditions).into_iter().flatten() {
            let (id, severity, problem, remedy) = match condition.code() {
                // Other rules report these.
                Code::AlarmNospace
                | Code::AlarmCorrupt
                | Code::NoLeader
                | Code::Lagging
                | Code::CommitsStalled
                | Code::DiskStalled
                | Code::OneCopy
                | Code::ShadowDiffers
                | Code::ForeignCalls
                | Code::RollbackClosed
                | Code::CertificateExpiring
                | Code::CertificateInvalid
                | Code::BackupFailing => continue,
                _ if condition.severity() == ConditionSeverity::Notice => continue,
                Code::DiskFull => {
                    let text = "Free space on the disk, or enlarge it. Delete nothing in the data \
                                directory.";
                    let remedy = Remedy::repair(member, text, ["df -h".to_owned()]);
                    ("disk-full", Critical, "has a full disk", remedy)
                }
                Code::FilesDamaged => {
                    ("member-damaged", Critical, "has damaged files", Remedy::Data)
                }
                Code::EntriesLost => {
                    let problem = "lacks log entries; check that it runs on the right --data-dir";
                    ("member-damaged", Critical, problem, Remedy::Data)
                }
                Code::RestartWouldFail => {
                    let problem = "cannot restart safely, so do not stop it";
                    ("restart-would-fail", Critical, problem, Remedy::Restart(member.id()))
                }
                Code::Waiting => {
                    let text = format!("Wait for {}, which continues by itself.", member.name);
                    let wait = Step::new(Action::Wait, text, []);
                    ("member-error", Warning, "waits", Remedy::Now(wait))
                }
                _ => {
                    let remedy = Remedy::repair(member, "Find the cause in the log.", [read_log()]);
                    ("member-error", Warning, "reports an error", remedy)
                }
            };
            let message = format!("{} {problem}.", member.name);
            check.report(id, severity, message, remedy).about(member).with_evidence(condition);
        }
    }
}

pub(super) fn backup(facts: &Facts, check: &mut Check) {
    let is_writer = |member: &MemberFacts| member.metric("retcd_backup_is_writing") == Some(1);
    let mut members: Vec<_> = facts.with_keys().collect();
    // All members share one backup, and its writer knows the cause of a problem.
    members.sort_by_key(|it| !is_writer(it));
    for member in &members {
        let error = member.condition(Code::BackupFailing).map(|it| it.evidence.clone());
        let lag = member.metric("retcd_backup_lag_seconds").unwrap_or(0);
        let message = if lag > BACKUP_LAG_MAX_SECONDS {
            format!("The backup lacks the writes of the last {lag} s.")
        } else if error.is_some() || member.metric("retcd_backup_has_problem") == Some(1) {
            format!("{} reports that the backup is failing or out of date.", member.name)
        } else {
            continue;
        };
        let text = "Save a snapshot. Then remove the cause that the member reports, or check the storage at --backup-url.";
        let step = Step::advice(text, [facts.save(facts.best_endpoint(), "backup")]);
        check.report("backup-stale", Warning, message, Remedy::Now(step)).about(member).detail =
            error;
        return;
    }
    if !members.into_iter().any(is_writer) {
        check.skip(
            "no member is seen writing a continuous backup, and the age of snapshots is unknown",
        );
    }
}
