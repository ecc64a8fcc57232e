//! The version monitor: keeps the cluster version at the lowest release that any member runs, and ends downgrades.
//!
//! The leader requests every member's release, and proposes the lowest minor release as the cluster version: the first
//! time as soon as it leads, later only if it is higher. While a downgrade is enabled, the cluster version is its target,
//! so that members of that release may join. It has finished when every member runs the target.
//!
//! A member with `--hold-cluster-version` reports the cluster version as its release. That stops every leader, also one of etcd.

use std::time::{Duration, Instant};

use retcd_api::{ETCD_VERSION, membershippb};
use retcd_config::Config;
use retcd_peer::Minor;
use retcd_peer::client::Client;
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::Member;

use crate::node::{LocalMember, Node, Proposer, Request};

/// Pause between two rounds in which the leader requests the versions. A round waits for its responses.
const INTERVAL: Duration = Duration::from_secs(4);
/// The pause while the version could rise, but some member has not answered.
const RETRY: Duration = Duration::from_millis(500);
/// How often a member checks whether it leads.
const POLL: Duration = Duration::from_millis(100);

/// The version that a member with `--hold-cluster-version` reports in place of its release. A downgrade holds the version by itself, and
/// needs the true releases to finish.
pub(crate) fn held_version(reader: &Reader) -> Option<Minor> {
    Minor::oldest_allowed(reader)
        .filter(|held| *held < Minor::own() && !reader.downgrade().is_enabled)
}

/// Keeps the cluster version up to date.
pub(crate) async fn monitor(node: &Node, reader: &Reader, config: &Config) {
    let is_held = config.holds_cluster_version;
    let mut due: Option<Instant> = None;
    let mut logged = reader.cluster_version();
    let mut downgrade = reader.downgrade();
    loop {
        tokio::select! {
            () = tokio::time::sleep(POLL) => {}
            () = node.status.term_began() => due = None,
        }
        log_change(&node.local, &mut logged, reader.cluster_version());
        // A sole voter sets the first version when it publishes itself.
        if !node.status.is_leader()
            || node.status.is_sole_voter() && reader.cluster_version().is_none()
        {
            due = None;
            continue;
        }
        if std::mem::replace(&mut downgrade, reader.downgrade()) != downgrade {
            // An operator who enabled the downgrade by mistake gets a moment to cancel it.
            due = Some(Instant::now() + INTERVAL);
        }
        if due.is_some_and(|due| Instant::now() < due) {
            continue;
        }
        // The entry with the version to hold may not be applied yet.
        if is_held && node.reads.read_barrier().await.is_err() {
            continue;
        }
        // The lowest release among the members. `None` if any member does not answer.
        let releases = versions(node, &reader.members()).await;
        let lowest = releases.into_iter().map(|(_, version)| version).min().flatten();
        let held = held_version(reader).filter(|_| is_held);
        let lowest = lowest.min(held.or(lowest));
        let present = reader.cluster_version().as_deref().and_then(Minor::parse);
        let may_rise = present < held.or_else(|| Some(Minor::own()));
        let wait = if lowest.is_none() && may_rise { RETRY } else { INTERVAL };
        due = Some(Instant::now() + wait);
        let target = Minor::parse(&downgrade.target_version).filter(|_| downgrade.is_enabled);
        if let Some(version) = decide(present, lowest, target) {
            set_version(&node.proposer, version).await;
        }
    }
}

/// Ends a downgrade that has finished.
pub(crate) async fn monitor_downgrade(node: &Node, reader: &Reader, config: &Config) {
    let Some(period) = config.downgrade_check_time else { return };
    loop {
        tokio::time::sleep(period).await;
        let downgrade = reader.downgrade();
        let target = Minor::parse(&downgrade.target_version).filter(|_| downgrade.is_enabled);
        let (Some(target), Some(term)) = (target, node.status.leading_term()) else { continue };
        let versions = versions(node, &reader.members()).await;
        if has_finished(target, &versions) {
            let cluster_version = downgrade.target_version;
            tracing::info!(cluster_version, "the cluster has been downgraded");
            let done = membershippb::DowngradeInfoSetRequest { enabled: false, ver: String::new() };
            let _ = node.proposer.propose_as_leader(term, Request::DowngradeInfoSet, &done);
        }
    }
}

fn has_finished(target: Minor, versions: &[(u64, Option<Minor>)]) -> bool {
    let other = versions.iter().find(|(_, version)| *version != Some(target));
    if let Some((id, Some(version))) = other {
        tracing::warn!(
            remote_member_id = %format!("{id:x}"),
            current_server_version = version.text(),
            target_version = target.text(),
            "remotes server has mismatching etcd version"
        );
    }
    other.is_none()
}

/// Logs a change of the cluster version, whichever member proposed it.
fn log_change(local: &LocalMember, logged: &mut Option<String>, version: Option<String>) {
    let Some(now) = version.as_deref().filter(|_| version != *logged) else { return };
    let short = Minor::parse(now).map_or_else(|| now.to_owned(), Minor::short_text);
    let cluster_id = format!("{:x}", local.cluster_id());
    let local_member_id = format!("{:x}", local.member_id());
    if let Some(from) = logged.as_deref().and_then(Minor::parse) {
        let from = from.short_text();
        tracing::info!(cluster_id, local_member_id, from, to = short, "updated cluster version");
    } else {
        tracing::info!(
            cluster_id,
            local_member_id,
            cluster_version = short,
            "set initial cluster version"
        );
    }
    tracing::info!(cluster_version = short, "cluster version is updated");
    *logged = version;
}

/// The next cluster version, if it changes.
fn decide(present: Option<Minor>, lowest: Option<Minor>, target: Option<Minor>) -> Option<Minor> {
    let Some(present) = present else { return Some(lowest.unwrap_or(Minor::MINIMUM)) };
    let lowest = lowest?;
    match target {
        Some(target) => (target < present && target <= lowest).then_some(target),
        None => (lowest > present).then_some(lowest),
    }
}

pub(super) async fn set_version(proposer: &Proposer, version: Minor) {
    let request = membershippb::ClusterVersionSetRequest { ver: version.text() };
    let outcome = match proposer.propose(Request::ClusterVersionSet, &request, None) {
        Ok(pending) => pending.await.map(drop),
        Err(error) => Err(error),
    };
    if let Err(error) = outcome {
        tracing::warn!(%error, "could not set the cluster version, trying again");
    }
}

/// The release of each member, this one first; `None` if it does not answer.
async fn versions(node: &Node, members: &[Member]) -> Vec<(u64, Option<Minor>)> {
    let Node { local, membership, .. } = node;
    let mut requests = tokio::task::JoinSet::new();
    for member in members.iter().filter(|member| member.id != local.member_id()) {
        let (id, other, limit) = (member.id, membership.client_of(member), local.peer_timeout());
        requests.spawn(async move {
            let answer = other.ask(limit, Client::version).await;
            (id, answer.ok().and_then(|version| Minor::parse(&version.etcdserver)))
        });
    }
    let mut versions = vec![(local.member_id(), Minor::parse(ETCD_VERSION))];
    versions.extend(requests.join_all().await);
    versions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_downgrade_has_finished_when_every_member_runs_its_target() {
        let target = Minor::parse("3.6").unwrap();
        let finished = |versions: &[&str]| {
            let versions = versions.iter().map(|version| (7, Minor::parse(version)));
            has_finished(target, &versions.collect::<Vec<_>>())
        };
        assert!(finished(&["3.6.4", "3.6.9"]));
        assert!(!finished(&["3.6.4", "3.7.4"]));
        assert!(!finished(&["3.6.4", ""]));
    }

    #[test]
    fn the_version_rises_with_the_lowest_member_and_falls_only_in_a_downgrade() {
        assert_eq!(decide(None, Minor::parse("3.5"), None), Minor::parse("3.5"));
        assert_eq!(decide(None, None, None), Some(Minor::MINIMUM));
        assert_eq!(decide(Minor::parse("3.0"), Minor::parse("3.7"), None), Minor::parse("3.7"));
        assert_eq!(decide(Minor::parse("3.7"), Minor::parse("3.7"), None), None);
        assert_eq!(decide(Minor::parse("3.7"), None, None), None);
        assert_eq!(decide(Minor::parse("3.7"), Minor::parse("3.6"), None), None);
        for lowest in ["3.6", "3.7"] {
            assert_eq!(
                decide(Minor::parse("3.7"), Minor::parse(lowest), Minor::parse("3.6")),
                Minor::parse("3.6")
            );
        }
        assert_eq!(decide(Minor::parse("3.6"), Minor::parse("3.7"), Minor::parse("3.6")), None);
    }
}
