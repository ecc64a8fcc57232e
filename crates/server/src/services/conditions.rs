//! Conditions that an operator should know about, such as damage, lag or lost redundancy. The status and the log use the same texts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use retcd_replica::DiskProblem;
use retcd_telemetry::reminder::Reminder;

use super::Services;

/// Linearizable reads that take longer than this are reported as slow.
const SLOW_READ: Duration = Duration::from_secs(2);
/// A write of the log that takes longer than this is reported.
const SLOW_WRITE: Duration = Duration::from_secs(3);

const COMMITS_STALL: &str =
    "entries in this member's log are not committed; check the voters' disks and connections";

/// Why clients should not be sent to this member, although it serves linearizable reads. A leader
/// with a full disk stays ready, since it has found no better member and deletes still work.
pub(super) fn unwritable(services: &Services) -> Option<&'static str> {
    let node = &services.node;
    let shortage = node.database.disk_space().shortage().filter(|_| node.status.is_follower());
    shortage.or_else(|| node.replica.have_commits_stalled().then_some(COMMITS_STALL))
}

pub(super) fn current(services: &Services) -> Vec<String> {
    let node = &services.node;
    let mut conditions = Vec::new();
    if let Some(damage) = node.failures.damage().first_report() {
        conditions.push(format!(
            "files of this member are damaged ({damage}); it serves what is intact until it is replaced"
        ));
    }
    if let Some(problem) = &*services.encryption.problem.lock() {
        conditions.push(format!("a restart of this member would fail: {problem}"));
    }
    conditions.extend(node.local.shadow().and_then(|shadow| shadow.problem()));
    conditions.extend(node.history_problem());
    let stalls = |it: DiskProblem| {
        format!("{}; check whether its volume is frozen or hangs", it.description())
    };
    // A write also waits while the disk is full, which the status reports by itself.
    let has_log_stalled = node.replica.stalled_for(node.local.now()) > SLOW_WRITE
        && !node.database.disk_space().is_log_full();
    conditions.extend(has_log_stalled.then_some(DiskProblem::LogStalls).map(stalls));
    conditions.extend(
        node.replica.disk_problem().filter(|it| *it == DiskProblem::DatabaseStalls).map(stalls),
    );
    conditions.extend(node.replica.have_commits_stalled().then(|| COMMITS_STALL.to_owned()));
    conditions.extend(services.waiting.lock().clone());
    if node.status.is_learner_without_leader() {
        conditions.push("this member has no vote, and waits for contact with a leader".to_owned());
    } else if node.status.leader().is_some() && node.status.serving_leader().is_none() {
        conditions.push(
            "the arbiter leads, so nothing is served until a member with keys has all entries; if the arbiter's log does not reach \
             far enough, the member with the newest data has to return".to_owned(),
        );
    } else if node.status.is_catching_up() && !has_log_stalled {
        conditions.push(
            "this member lags behind the leader; linearizable reads wait until it has caught up"
                .to_owned(),
        );
    } else if node.status.leader().is_some() && services.has_slow_reads.load(Ordering::Relaxed) {
        conditions.push(format!(
            "linearizable reads take longer than {} s; the leader's responses or entries reach this member late, or it applies them \
             slowly",
            SLOW_READ.as_secs()
        ));
    }
    if let Some(redundancy) = node.leader_requests.own_redundancy() {
        if redundancy.lacks_second_copy() {
            let left = if redundancy.copies() == 0 { "no intact copy" } else { "only one copy" };
            conditions.push(format!(
                "{left} of the data is left; the other voters with keys are missing, lagging or damaged"
            ));
        }
        if !redundancy.commits() {
            conditions.push("too few voters are caught up; writes wait".to_owned());
        }
    }
    conditions
}

/// Measures read latency with probe reads while other reads are waiting, and then until a probe is fast again. Client reads cannot
/// be used, because clients choose their own deadlines. An idle member sends no probes. Runs until it is dropped.
pub(crate) async fn probe_reads(services: Arc<Services>) {
    let node = &services.node;
    let mut is_slow = false;
    loop {
        tokio::time::sleep(SLOW_READ / 4).await;
        // A missing leader is reported separately, and must not leave reads marked as slow after the election.
        let leader = node.status.serving_leader();
        is_slow = leader.is_some()
            && (is_slow || node.replica.has_waiting_reads())
            && tokio::time::timeout(SLOW_READ, node.reads.read_barrier()).await.is_err()
            && node.status.serving_leader() == leader;
        services.has_slow_reads.store(is_slow, Ordering::Relaxed);
    }
}

/// Logs each condition that lasts for an election timeout, and repeats it while it lasts. Runs until it is dropped.
pub(crate) async fn log(services: Arc<Services>) {
    let (mut seen, mut logged) = (BTreeSet::new(), BTreeSet::new());
    let mut repetition = Reminder::default();
    loop {
        tokio::time::sleep(services.config.election_timeout).await;
        let now: BTreeSet<String> = current(&services).into_iter().collect();
        if repetition.is_due() {
            logged.clear();
        }
        logged.retain(|condition| now.contains(condition));
        for condition in now.intersection(&seen) {
            if logged.insert(condition.clone()) {
                tracing::warn!("{condition}");
            }
        }
        seen = now;
    }
}
