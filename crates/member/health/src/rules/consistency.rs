//! Rules for members that disagree about the membership or the data.

use crate::condition::Code;
use crate::facts::{Facts, MemberFacts, Scope, configuration};
use crate::hash_comparison::HashComparison;
use crate::plan::{Action, Remedy, Step};
use crate::report::Severity::{Critical, Warning};
use crate::report::{Check, Severity};
use crate::shell::read_log;

pub(super) fn member_lists(facts: &Facts, check: &mut Check) {
    let own = facts.cluster_id.unwrap_or(0);
    for (endpoint, cluster) in &facts.foreign_endpoints {
        let (id, message) = if *cluster == own {
            let message = format!(
                "{endpoint} and {} have one cluster ID but separate memberships. A member was \
                 removed, or one side ran with --force-new-cluster.",
                facts.best_endpoint()
            );
            ("member-list-mismatch", message)
        } else {
            let message = format!("{endpoint} belongs to cluster {cluster:x}, not to {own:x}.");
            ("cluster-id-mismatch", message)
        };
        let is_at = |it: &&MemberFacts| !it.is_up() && crate::is_same(it.endpoint(), endpoint);
        check.report(id, Critical, message, Remedy::OneCluster).member =
            facts.members.iter().find(is_at).map(MemberFacts::hex_id);
    }
    let reference = facts.list.as_ref().map(|it| configuration(&it.members));
    for member in &facts.members {
        foreign_calls(member, check);
        let list = check.require(member, &member.seen.list);
        let Some((list, reference)) = list.zip(reference.as_ref()) else { continue };
        let own = configuration(&list.members);
        let mut ids = own.keys().chain(reference.keys());
        let Some(id) = ids.find(|id| own.get(id) != reference.get(id)) else { continue };
        let name = &member.name;
        let message = format!(
            "The member list of {name} differs from the cluster's, first at member {id:x}."
        );
        // After a linearizable read, lag cannot explain the difference.
        let remedy = if member.serves_reads() {
            let text = "Compare the members' lists, and replace the member whose list is wrong.";
            let list = facts.etcdctl_at(member.endpoint(), &["member", "list"]);
            Remedy::Now(Step::new(Action::Decide, text, [list]))
        } else {
            Remedy::repair(member, "Repair its connection to the leader.", [read_log()])
        };
        let severity = Severity::critical_if(member.serves_reads());
        check.report("member-list-mismatch", severity, message, remedy).about(member);
    }
}

fn foreign_calls(member: &MemberFacts, check: &mut Check) {
    check.require(member, &member.conditions);
    let Some(calls) = member.condition(Code::ForeignCalls) else { return };
    let message = format!("Another cluster calls {}, and may take writes too.", member.name);
    let text = "Find out which cluster is current. If this one was recovered or restored from the \
                other, stop the other's members, and keep their data directories.";
    let remedy = Remedy::Now(Step::new(Action::Decide, text, []));
    check.report("foreign-calls", Warning, message, remedy).about(member).with_evidence(calls);
}

pub(super) fn hashes(facts: &Facts, check: &mut Check) {
    let (shadows, members): (Vec<_>, Vec<_>) = facts.with_keys().partition(|it| it.is_shadow());
    for member in shadows {
        shadow(facts, member, check);
    }
    if let Some(cost) = facts.hash_cost().filter(|_| facts.request.scope == Scope::Data) {
        let text = format!("Compare the hashes when a pause is acceptable: {cost}.");
        let step = Step::new(Action::Examine, text, [facts.doctor(&["--hash-large"], None)]);
        let message = "The members' data was not compared, so it may differ.".to_owned();
        check.report("hashes-skipped", Warning, message, Remedy::Now(step));
    }
    let digests = members.iter().filter_map(|it| check.require(it, &it.digest));
    let Some(revision) = digests.map(|digest| digest.revision).max() else { return };
    match facts.comparison() {
        HashComparison::Equal => {}
        HashComparison::Outliers(ids) => {
            for member in ids.into_iter().filter_map(|id| facts.member(id)) {
                let name = &member.name;
                let message =
                    format!("The data of {name} differs from the quorum's at revision {revision}.");
                check.report("hash-mismatch", Critical, message, Remedy::Data).about(member);
            }
        }
        // `doctor` has asked again already, and keeps only comparable digests.
        HashComparison::NoMajority { .. } | HashComparison::AskAgain { .. } => {
            let message =
                format!("The members' data differs at revision {revision}, and no quorum agrees.");
            check.report("hash-mismatch", Critical, message, Remedy::Data);
        }
    }
}

fn shadow(facts: &Facts, member: &MemberFacts, check: &mut Check) {
    check.require(member, &member.seen.metrics);
    if member.has(Code::ShadowDiffers) || member.metric("retcd_shadow_differences_total") > Some(0)
    {
        let message = format!(
            "The data of the shadow {} differs from that of at least one voter.",
            member.name
        );
        let advice = "Do not migrate yet, and keep the shadow's data directory. Its status names the voters and the revision; either side may be wrong.";
        let status = facts.etcdctl_at(member.endpoint(), &["endpoint", "status"]);
        let fix = Remedy::Now(Step::advice(advice, [status]));
        check.report("shadow-differs", Warning, message, fix).about(member);
    } else if member.metric("retcd_shadow_compared_revisions_total") == Some(0) {
        check.skip_member(member, "the shadow has not applied and compared a revision yet");
    } else if member.metric("retcd_shadow_unwatched_voters") > Some(0) {
        check.skip_member(member, "the shadow cannot watch every voter; its status says why");
    }
}
