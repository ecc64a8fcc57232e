//! This member's conditions, for its status, its log, its metrics and `Inspection.Conditions`.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use retcd_api::error::RpcError;
use retcd_health::condition::{self, Code, Condition, ConditionSeverity};
use retcd_replica::DiskProblem;
use retcd_telemetry::reminder::Reminder;

use super::{Health, migration, restart};
use crate::backup::BackupStatus;
use crate::membership::admission;
use crate::node::catch_up;

/// Linearizable reads that take longer than this are reported as slow.
const SLOW_READ: Duration = Duration::from_secs(2);
/// A write of the log that takes longer than this is reported.
const SLOW_WRITE: Duration = Duration::from_secs(3);

const COMMITS_STALL: &str = "writes are not committed; check the voters' disks and connections";

/// Why clients should not be sent to this member, although it serves linearizable reads. A leader
/// with a full disk stays ready, since it has found no better member and deletes still work.
pub(crate) fn unwritable(health: &Health) -> Option<&'static str> {
    let node = &health.node;
    let shortage = node.database.disk_space().shortage().filter(|_| node.status.is_follower());
    shortage.or_else(|| node.replica.have_commits_stalled().then_some(COMMITS_STALL))
}

/// May be called on the background runtime.
pub(crate) fn current(health: &Health) -> Vec<Condition> {
    let node = &health.node;
    let mut conditions = Vec::new();
    let mut add = |code, evidence: Option<&str>| {
        conditions.extend(evidence.map(|text| condition::new(code, text)));
    };
    add(Code::NoLeader, node.status.leader().is_none().then_some(RpcError::NoLeader.message()));
    let lost = "this member has lost entries of its log; remove it and add it again";
    add(Code::EntriesLost, node.replica.raft().has_lost_entries().then_some(lost));
    let damage = node.failures.damage().first_report().map(|damage| {
        format!(
            "files of this member are damaged ({damage}); it serves what is intact until it is \
             replaced"
        )
    });
    add(Code::FilesDamaged, damage.as_deref());
    for obstacle in restart::obstacles(health) {
        add(Code::RestartWouldFail, Some(&obstacle));
    }
    add(
        Code::ShadowDiffers,
        health.calls.shadow.as_ref().and_then(|shadow| shadow.problem()).as_deref(),
    );
    for voter in health.own_data.differing() {
        let text = format!("this member and the voter {voter:x} have different data");
        add(Code::DataDiffers, Some(&text));
    }
    add(Code::ForeignHistory, node.history_problem().as_deref());
    add(Code::ForeignCalls, foreign_calls(health).as_deref());
    // A write also waits while the disk is full, which is a condition of its own.
    let has_log_stalled = node.replica.stalled_for(node.local.now()) > SLOW_WRITE
        && !node.database.disk_space().is_log_full();
    let database = node.replica.disk_problem().filter(|it| *it == DiskProblem::DatabaseStalls);
    for stall in has_log_stalled.then_some(DiskProblem::LogStalls).into_iter().chain(database) {
        let text = format!("{}; check whether its volume is frozen or hangs", stall.description());
        add(Code::DiskStalled, Some(&text));
    }
    add(Code::CommitsStalled, node.replica.have_commits_stalled().then_some(COMMITS_STALL));
    add(Code::Waiting, health.self_repair.waiting().as_deref());
    if let Some((code, text)) = read_delay(health, has_log_stalled) {
        add(code, Some(&text));
    }
    if let Some(redundancy) = node.leader_requests.own_redundancy() {
        let left = if redundancy.copies() == 0 { "no intact copy" } else { "only one copy" };
        let text = format!(
            "{left} of the data is left; the other voters with keys are missing, lagging or damaged"
        );
        add(Code::OneCopy, redundancy.lacks_second_copy().then_some(&text));
        let text = "too few voters are caught up; writes wait";
        add(Code::CommitsStalled, (!redundancy.commits()).then_some(text));
    }
    add(Code::DiskFull, node.database.disk_space().shortage());
    add(Code::Replaced, health.self_repair.history.problem().as_deref());
    if admission::has_observers_or_arbiters(&health.reader)
        && let Err(denial) = admission::check_kinds_are_known(&health.reader)
    {
        add(Code::KindsUnsupported, Some(&denial.to_string()));
    }
    add(Code::RollbackClosed, migration::problem(health).as_deref());
    add(Code::BackupFailing, health.backup.as_ref().and_then(BackupStatus::problem).as_deref());
    for problem in health.quota.problems() {
        add(Code::QuotaExceeded, Some(&problem));
    }
    for problem in node.status.outrun_members() {
        add(Code::CatchUpFailing, Some(&problem));
    }
    conditions.extend_from_slice(&health.expiry.lock().conditions);
    conditions.extend(health.reader.alarms().iter().map(condition::of_alarm));
    conditions
}

fn foreign_calls(health: &Health) -> Option<String> {
    let callers = health.node.membership.network().foreign_callers();
    let callers: Vec<_> =
        callers.iter().map(|(id, url)| format!("{url} (cluster {id:x})")).collect();
    (!callers.is_empty()).then(|| {
        format!("members of another cluster or history call this member: {}", callers.join(", "))
    })
}

/// Why linearizable reads wait at this member.
fn read_delay(health: &Health, has_log_stalled: bool) -> Option<(Code, String)> {
    let status = &health.node.status;
    let has_leader = status.leader().is_some();
    Some(if status.is_learner_without_leader() {
        (Code::NoLeader, "this member has no vote, and waits for contact with a leader".to_owned())
    } else if health.node.replica.raft().is_restoring() && !has_log_stalled {
        (Code::Lagging, condition::INSTALLING.to_owned())
    } else if has_leader && status.serving_leader().is_none() {
        let text = "the arbiter leads, so nothing is served until a member with keys has all \
                    entries; if the arbiter's log does not reach far enough, the member with the \
                    newest data has to return";
        (Code::ArbiterLeads, text.to_owned())
    } else if status.is_catching_up() && !has_log_stalled {
        let text =
            "this member lags behind the leader; linearizable reads wait until it has caught up";
        let pace = catch_up::describe_pace(&health.node);
        (Code::Lagging, pace.map_or_else(|| text.to_owned(), |pace| format!("{text}; {pace}")))
    } else if has_leader && health.has_slow_reads.load(Ordering::Relaxed) {
        let text = format!(
            "linearizable reads take longer than {} s; the leader's responses or entries reach \
             this member late, or it applies them slowly",
            SLOW_READ.as_secs()
        );
        (Code::Lagging, text)
    } else {
        return None;
    })
}

/// Measures read latency with probe reads while other reads are waiting, and then until a probe is fast again. Client reads cannot
/// be used, because clients choose their own deadlines. An idle member sends no probes.
pub(crate) async fn probe_reads(health: &Health) {
    let node = &health.node;
    let mut is_slow = false;
    loop {
        tokio::time::sleep(SLOW_READ / 4).await;
        // A missing leader is reported separately, and must not leave reads marked as slow after the election.
        let leader = node.status.serving_leader();
        is_slow = leader.is_some()
            && (is_slow || node.replica.has_waiting_reads())
            && tokio::time::timeout(SLOW_READ, node.reads.read_barrier()).await.is_err()
            && node.status.serving_leader() == leader;
        health.has_slow_reads.store(is_slow, Ordering::Relaxed);
    }
}

/// Logs each condition that lasts for an election timeout, and repeats it while it lasts, unless it
/// is a notice.
pub(crate) async fn log(health: &Health) {
    let (mut seen, mut logged) = (BTreeSet::new(), BTreeSet::new());
    let mut repetition = Reminder::default();
    loop {
        tokio::time::sleep(health.config.election_timeout).await;
        let mut conditions = current(health);
        // Alarms and elections are logged when they happen.
        let no_leader = condition::new(Code::NoLeader, RpcError::NoLeader.message());
        conditions.retain(|it| !condition::is_alarm(it) && *it != no_leader);
        let now: BTreeSet<_> =
            conditions.into_iter().map(|it| (it.severity(), it.evidence)).collect();
        if repetition.is_due() {
            logged.retain(|(severity, _)| *severity == ConditionSeverity::Notice);
        }
        logged.retain(|condition| now.contains(condition));
        for condition in now.intersection(&seen) {
            if logged.insert(condition.clone()) {
                tracing::warn!("{}", condition.1);
            }
        }
        seen = now;
    }
}
