//! Rules for upgrades and downgrades that are not finished.

use std::collections::BTreeMap;

use crate::condition::Code;
use crate::facts::{Facts, MemberFacts};
use crate::metrics::Metrics;
use crate::plan::{Remedy, Step};
use crate::release::major_minor;
use crate::report::Check;
use crate::report::Severity::Warning;
use crate::shell::read_log;

pub(super) fn versions(facts: &Facts, check: &mut Check) {
    rollback(facts, check);
    let mut names: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for member in facts.members.iter().filter(|it| !it.is_shadow()) {
        // Only its metrics show whether a learner is a shadow.
        if member.member.is_learner && check.require(member, &member.seen.metrics).is_none() {
            continue;
        }
        if let Some(status) = check.require(member, &member.seen.status) {
            let release = member.seen.metrics.as_ref().ok().and_then(Metrics::release);
            names.entry(&status.version).or_default().push(match release {
                Some(release) if release.starts_with("retcd") => {
                    format!("{} with {release}", member.name)
                }
                _ => member.name.clone(),
            });
        }
    }
    let mut downgrades = facts.members.iter().filter_map(|it| it.status()?.downgrade_info.as_ref());
    if names.len() > 1 {
        let groups: Vec<_> = names
            .iter()
            .map(|(version, names)| format!("{version} ({})", names.join(", ")))
            .collect();
        let message = format!("The members run different versions: {}.", groups.join(", "));
        let step = Step::advice("Finish the upgrade or the migration, one member at a time.", []);
        check.report("mixed-versions", Warning, message, Remedy::WhenHealthy(step));
    } else if let Some(downgrade) = downgrades.find(|it| it.enabled) {
        let message =
            format!("A downgrade to {} is enabled, but not finished.", downgrade.target_version);
        let step = Step::advice(
            "Restart the members with that release, or else cancel it.",
            [facts.etcdctl(&["downgrade", "cancel"])],
        );
        check.report("downgrade-pending", Warning, message, Remedy::WhenHealthy(step));
    } else if let Some(release) = names.keys().next() {
        cluster_version(facts, release, check);
    }
}

fn rollback(facts: &Facts, check: &mut Check) {
    for member in &facts.members {
        if let Some(it) = member.condition(Code::RollbackClosed) {
            let message =
                format!("{} holds the cluster version, but cannot roll back.", member.name);
            let advice = "Remove the obstacle to the rollback. If you no longer need a rollback, \
                          restart the members without --hold-cluster-version.";
            let fix = Remedy::WhenHealthy(Step::advice(advice, []));
            check.report("rollback-closed", Warning, message, fix).about(member).with_evidence(it);
        }
    }
    let Some(version @ (major, minor)) = facts.cluster_version() else { return };
    let is_downgraded = |member: &MemberFacts| {
        member.status().and_then(|it| it.downgrade_info.as_ref()).is_some_and(|it| it.enabled)
    };
    // Without an older member, the operator is releasing the hold, or it is too late.
    if !facts.members.iter().any(|it| it.release() == Some(version))
        || facts.members.iter().any(is_downgraded)
    {
        return;
    }
    for member in facts.members.iter().filter(|it| !it.is_shadow() && it.release() > Some(version))
    {
        if member.metric("retcd_cluster_version_held") == Some(0) {
            let message = format!(
                "{} runs retcd without --hold-cluster-version. Without a hold, the rollback to etcd \
                 {major}.{minor} closes when the last member migrates.",
                member.name
            );
            let advice = "Before you migrate another member, restart the retcd members with \
                          --hold-cluster-version, one at a time. Then check the hold.";
            let fix = Remedy::WhenHealthy(Step::advice(advice, []));
            check.report("version-not-held", Warning, message, fix).about(member);
        }
    }
}

fn cluster_version(facts: &Facts, release: &str, check: &mut Check) {
    let Some(version) = facts.cluster_version() else {
        check.skip("the cluster version is unknown");
        return;
    };
    let is_held = facts.members.iter().any(MemberFacts::holds_version);
    if is_held || Some(version) >= major_minor(release) {
        return;
    }
    // A member that was not examined may hold the version, or run an older release.
    for member in &facts.members {
        check.require(member, &member.seen.metrics);
    }
    if check.skipped.is_empty() && facts.missing_list.is_none() {
        let message = format!(
            "All members run {release}, but the cluster version is still {}.{}.",
            version.0, version.1
        );
        let advice =
            "The leader must reach every peer URL to raise it. On the leader's host, read the log.";
        let fix = Remedy::Now(Step::advice(advice, [read_log()]));
        check.report("cluster-version-behind", Warning, message, fix);
    }
}
