//! Rules for the quota, memory, fragmentation and compaction.

use std::cmp::Reverse;

use crate::facts::{Facts, MemberFacts, size};
use crate::plan::{Remedy, Step};
use crate::report::Severity::Warning;
use crate::report::{Check, Severity};

/// Less free space is not worth a defragmentation, unless the quota is small.
const FREE_BYTES_MIN: i64 = 100_000_000;
const HISTORY_REVISIONS_MAX: i64 = 100_000;
const HOUR_SECONDS: i64 = 3600;
/// Leaves time for a daily compaction.
const COMPACTION_AGE_MAX_SECONDS: i64 = 25 * HOUR_SECONDS;

pub(super) fn space(facts: &Facts, check: &mut Check) {
    for member in facts.with_keys() {
        let Some(status) = check.require(member, &member.seen.status) else { continue };
        let quota = quota(member).unwrap_or_else(|| {
            check.skip_member(member, "its quota is unknown");
            i64::MAX
        });
        let (name, total) = (&member.name, status.db_size);
        let free = total.saturating_sub(status.db_size_in_use);
        let percent = total.saturating_mul(100) / quota;
        if percent >= 80 {
            let message =
                format!("The database of {name} takes {percent}% of its quota of {}.", size(quota));
            let fix = Remedy::Space { compacts: true, defragments: vec![member.id()] };
            check
                .report("quota-nearly-full", Severity::critical_if(percent >= 95), message, fix)
                .about(member);
        }
        if free > total / 2 && free >= FREE_BYTES_MIN.min(quota / 4) {
            let message = format!(
                "{} of the {} in the database of {name} are unused.",
                size(free),
                size(total)
            );
            let fix = Remedy::Space { compacts: false, defragments: vec![member.id()] };
            check.report("fragmented", Warning, message, fix).about(member);
        }
    }
    memory(facts, check);
}

/// Reports only the fullest member, since all have the same keys. etcd has no such metrics.
fn memory(facts: &Facts, check: &mut Check) {
    let usage = facts.with_keys().filter_map(|member| {
        let metrics = member.seen.metrics.as_ref().ok()?;
        let of = |name, share| metrics.integer_with(name, "share", share);
        let used = of("retcd_memory_used_bytes", "index")?;
        let percent =
            used.saturating_mul(100).checked_div(of("retcd_memory_limit_bytes", "index")?)?;
        Some((percent, Reverse(of("retcd_memory_limit_bytes", "process")?), member))
    });
    let fullest = usage.max_by_key(|(percent, limit, _)| (*percent, *limit));
    let Some((percent @ 80.., Reverse(limit), member)) = fullest else { return };
    let message = format!(
        "Keys take {percent}% of the memory that {} has for them, within its limit of {}.",
        member.name,
        size(limit)
    );
    let advice = "Raise the memory limit, or delete keys and compact the history.";
    let fix = Remedy::Now(Step::advice(advice, []));
    check
        .report("memory-nearly-full", Severity::critical_if(percent >= 95), message, fix)
        .about(member);
}

pub(super) fn compaction(facts: &Facts, check: &mut Check) {
    // Compactions are replicated, and the member with the longest uptime has seen the most.
    let Some(history) = facts
        .with_keys()
        .filter_map(RevisionHistory::of)
        .min_by_key(|it| it.started.unwrap_or(facts.request.now))
    else {
        check.skip("the metrics of no member show its history");
        return;
    };
    let is_automatic = facts
        .members
        .iter()
        .filter_map(|it| it.setting("auto-compaction-retention"))
        .any(|retention| retention.contains(|digit| ('1'..='9').contains(&digit)));
    let is_recent =
        facts.request.now.saturating_sub(history.last_compaction) < COMPACTION_AGE_MAX_SECONDS;
    if is_automatic
        || is_recent
        || history.revisions < HISTORY_REVISIONS_MAX && !history.fills_quota
    {
        return;
    }
    // A member forgets the time of the last compaction when it restarts, and a new cluster awaits its first one.
    let (uptime_min, since) = match (history.was_compacted, history.fills_quota) {
        (true, _) => (COMPACTION_AGE_MAX_SECONDS, "has not been compacted for more than a day"),
        (false, fills_quota) => {
            (if fills_quota { 0 } else { HOUR_SECONDS }, "has never been compacted")
        }
    };
    if history.started.map_or(0, |started| facts.request.now.saturating_sub(started).max(0))
        < uptime_min
    {
        check.skip(
            "no member has run long enough to show whether the history is compacted regularly",
        );
        return;
    }
    // A member that was not examined may compact automatically, or may have seen a compaction.
    for member in facts.full_voters() {
        check.require(member, &member.seen.settings);
        check.require(member, &member.seen.metrics);
    }
    if !check.skipped.is_empty() {
        return;
    }
    let message = format!("The history has {} revisions, and {since}.", history.revisions);
    let fix = Remedy::Space { compacts: true, defragments: Vec::new() };
    check.report("compaction-missing", Warning, message, fix);
}

struct RevisionHistory {
    revisions: i64,
    was_compacted: bool,
    /// Whether a quarter of the quota is in use, with far more revisions than keys.
    fills_quota: bool,
    /// Unix time; 0 if there was none since the member started.
    last_compaction: i64,
    /// Unix time of the member's start.
    started: Option<i64>,
}

impl RevisionHistory {
    fn of(member: &MemberFacts) -> Option<Self> {
        let compacted = member.metric("etcd_debugging_mvcc_compact_revision")?.max(0);
        let revisions =
            member.metric("etcd_debugging_mvcc_current_revision")?.saturating_sub(compacted);
        let keys = member.metric("etcd_debugging_mvcc_keys_total")?;
        let in_use = member.metric("etcd_mvcc_db_total_size_in_use_in_bytes")?;
        Some(RevisionHistory {
            revisions,
            was_compacted: compacted > 0,
            fills_quota: revisions / 2 > keys
                && quota(member).is_some_and(|quota| in_use > quota / 4),
            last_compaction: member.metric("etcd_debugging_mvcc_db_compaction_last").unwrap_or(0),
            started: member.metric("process_start_time_seconds"),
        })
    }
}

/// In bytes, and positive. The status of etcd 3.5 has no quota; a negative one is disabled.
fn quota(member: &MemberFacts) -> Option<i64> {
    let sources = [
        member.status().map(|it| it.db_size_quota),
        member.metric("etcd_server_quota_backend_bytes"),
    ];
    let quota = sources.into_iter().flatten().find(|quota| *quota != 0)?;
    Some(if quota < 0 { i64::MAX } else { quota })
}
