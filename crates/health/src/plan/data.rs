//! Decides whether members are replaced, the cluster is rebuilt, or the operator must choose.

use super::replacement::{disarm, rebuild, replace, save, stop};
use super::{Action, Step};
use crate::condition::Code;
use crate::facts::{Facts, Kind, MemberFacts, Scope, names};
use crate::hash_comparison::HashComparison;
use crate::notes::REPLACED_CLUSTER_ADVICE;
use crate::state::have_equal_data;

pub(super) fn steps(facts: &Facts) -> Vec<Step> {
    let comparison = facts.comparison();
    let is_bad =
        |it: &&MemberFacts| facts.is_lost(it) || it.is_damaged() || comparison.names(it.id());
    let (bad, kept): (Vec<_>, Vec<_>) = facts.members.iter().partition(is_bad);
    let voters: Vec<_> = kept.iter().copied().filter(|it| it.is_voter()).collect();
    let copies: Vec<_> = voters.iter().copied().filter(|it| it.kind != Kind::Arbiter).collect();
    let must_rebuild = must_rebuild(facts);
    if facts.list.is_none() {
        return Vec::new();
    }
    if copies.is_empty() {
        let text = "No voter with intact data is left. Keep all data directories, and rebuild the \
                    cluster from them or from a backup, as \"Disaster recovery\" in the manual says.";
        return vec![Step::new(Action::Decide, text, [])];
    }
    // A replacement copies the leader's data, and any of the kept voters may lead.
    let is_ready = |it: &&MemberFacts| match &it.conditions {
        Ok(_) if must_rebuild => !it.has(Code::RestartWouldFail),
        _ => facts.works(it),
    };
    let needed = if must_rebuild { &kept } else { &voters };
    if !needed.iter().all(is_ready) {
        let unready = names(needed.iter().copied().filter(|it| !is_ready(it)));
        let text = format!(
            "Remove no member and disarm no alarm yet. First {unready} must be seen to work, or be \
             declared lost."
        );
        let has_arbiter = facts.lacks_quorum() && !must_rebuild && voters.len() > copies.len();
        let hint = " If the arbiter's log does not reach back to the remaining member, no leader can \
                    serve: declare the arbiter lost too, to rebuild the cluster from older data.";
        return vec![Step::new(Action::Wait, text + if has_arbiter { hint } else { "" }, [])];
    }
    if comparison == (HashComparison::NoMajority { do_voters_differ: true }) {
        return choose_copy(facts, &copies, "No majority shows which data is right.");
    }
    if !have_equal_data(&copies) {
        return vec![compare(facts, &copies)];
    }
    if must_rebuild {
        return rebuild(facts, &copies);
    }
    if voters.len() < facts.quorum() {
        let cause = format!("Without {} the voters have no quorum.", names(bad));
        return choose_copy(facts, &copies, &cause);
    }
    // A new member's --initial-cluster must match the member list at its start.
    let is_pending = |member: &&MemberFacts| {
        member.member.name.is_empty() || facts.members.iter().any(|it| it.shares_host_with(member))
    };
    let pending = names(kept.iter().copied().filter(is_pending));
    if !bad.is_empty() && !pending.is_empty() {
        let text = format!("Replace no member before {pending} has joined or has been removed.");
        return vec![Step::new(Action::Wait, text, [])];
    }
    let mut steps = replace(facts, &bad, &copies);
    let alarms = facts.alarms(Code::AlarmCorrupt);
    if copies.len() == 1
        && bad.is_empty()
        && alarms.iter().any(|id| [0, copies[0].id()].contains(id))
    {
        let text = "No other member can confirm this data. If you find it wrong, restore a backup. \
                    Otherwise disarm the alarm.";
        steps.push(Step::new(Action::Decide, text, [facts.etcdctl(&["alarm", "disarm"])]));
    } else if !alarms.is_empty() {
        steps.push(disarm(facts, facts.best_endpoint()));
    }
    steps
}

/// Whether so many voters are declared lost that the others cannot remove them.
pub(super) fn must_rebuild(facts: &Facts) -> bool {
    facts.voters().filter(|it| !facts.is_lost(it)).count() < facts.quorum()
}

fn compare(facts: &Facts, copies: &[&MemberFacts]) -> Step {
    let text = format!(
        "Remove no member and disarm no alarm before the hashes of {} are compared.",
        names(copies.iter().copied())
    );
    match facts.hash_cost() {
        _ if facts.request.scope == Scope::Data => {
            let text = text + " The skipped checks say why that has failed.";
            Step::new(Action::Wait, text, [])
        }
        Some(cost) => {
            let text = format!("{text} Note that {cost}.");
            Step::new(Action::Examine, text, [facts.doctor(&["--hash-large"], None)])
        }
        None => Step::new(Action::Wait, text + " The last step does that.", []),
    }
}

fn choose_copy(facts: &Facts, copies: &[&MemberFacts], cause: &str) -> Vec<Step> {
    let ids: Vec<_> = facts.with_keys().map(|it| format!("{} is {:x}", it.name, it.id())).collect();
    let text = format!(
        "{cause} Stop the applications' writes, and compare the members' keys with `etcdctl get \
         --consistency=s` and with a backup. Then pass the IDs of the members whose data is to be \
         dropped to `doctor --lost` ({}).",
        ids.join(", ")
    );
    let saves = copies.iter().map(|it| save(facts, it));
    saves.chain([Step::new(Action::Decide, text, [])]).collect()
}

pub(super) fn choose_cluster(facts: &Facts) -> Vec<Step> {
    let left = facts.members.iter().filter(|it| facts.has_left(it));
    let (lost, left): (Vec<_>, Vec<_>) = left.partition(|it| facts.is_lost(it));
    // They stop before any network is repaired, or they would tell the others that they are removed.
    let mut steps: Vec<_> = lost.iter().flat_map(|it| [save(facts, it), stop(facts, it)]).collect();
    if left.is_empty() && !lost.is_empty() {
        return steps;
    }
    let text = if left.is_empty() {
        "Correct --endpoints. If applications use both clusters, find out which one is current, and \
         stop the members of the other before you repair any network."
            .to_owned()
    } else {
        let ids: Vec<_> = left.iter().map(|it| it.hex_id()).collect();
        format!(
            "Another cluster runs in the place of {}, and both may have taken writes. Find out which \
             one is current. {REPLACED_CLUSTER_ADVICE} If this cluster is current, run `doctor \
             --lost {}` instead, before you repair any network.",
            names(left),
            ids.join(",")
        )
    };
    let others = facts.foreign_endpoints.iter().map(|(endpoint, _)| endpoint.as_str());
    let endpoints: Vec<_> = std::iter::once(facts.best_endpoint()).chain(others).collect();
    let status = facts.etcdctl_at(&endpoints.join(","), &["endpoint", "status"]);
    steps.push(Step::new(Action::Decide, text, [status]));
    steps
}
