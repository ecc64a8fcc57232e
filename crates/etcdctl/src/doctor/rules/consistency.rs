//! Rules for members that disagree about the membership or the data.

use super::fixes::{choose_a_copy, endpoint, etcdctl_at, replace, systemctl};
use crate::doctor::facts::{Facts, MemberFacts, configuration};
use crate::doctor::report::Severity::{Critical, Warning};
use crate::doctor::report::{Check, Fix};

pub(super) fn member_lists(facts: &Facts, check: &mut Check) {
    for (endpoint, cluster) in &facts.foreign_endpoints {
        let advice = "Correct --endpoints. If clients use this endpoint too, find out which cluster is current, and stop the members of the other.";
        let fix =
            Fix::new(advice, [etcdctl_at(endpoint, &["member", "list", "--consistency", "s"])]);
        let own = facts.cluster_id.unwrap_or(0);
        if *cluster == own {
            let message = format!("The member at {endpoint} is not on the member list.");
            check.report("member-list-mismatch", Critical, message, fix);
        } else {
            let message = format!("{endpoint} belongs to cluster {cluster:x}, not to {own:x}.");
            check.report("cluster-id-mismatch", Critical, message, fix);
        }
    }
    let reference =
        configuration(&facts.members.iter().map(|it| it.member.clone()).collect::<Vec<_>>());
    let lists = facts.voters().filter_map(|it| it.seen.list.as_ref().ok());
    let is_agreed =
        lists.filter(|list| configuration(list) == reference).count() > facts.voters().count() / 2;
    for member in &facts.members {
        let Some(list) = check.require(member, &member.seen.list) else { continue };
        let own = configuration(list);
        let Some(id) =
            own.keys().chain(reference.keys()).find(|id| own.get(id) != reference.get(id))
        else {
            continue;
        };
        let message = format!(
            "The member list of {} differs from the cluster's, first at member {id:x}.",
            member.name
        );
        // After a linearizable read, lag cannot explain the difference.
        let (severity, fix) = if member.serves_reads() {
            (Critical, if is_agreed { replace(facts, member) } else { choose_a_copy(facts) })
        } else {
            (
                Warning,
                Fix::new(
                    "Reconnect it to the leader, or restart it on its host, so that it catches up.",
                    [systemctl("restart")],
                ),
            )
        };
        check.report("member-list-mismatch", severity, message, fix).about(member);
    }
}

pub(super) fn hashes(facts: &Facts, check: &mut Check) {
    let (shadows, members): (Vec<_>, Vec<_>) = facts.with_keys().partition(|it| it.is_shadow());
    for member in shadows {
        shadow(member, check);
    }
    let digests: Vec<_> =
        members.iter().filter_map(|it| Some((*it, check.require(it, &it.digest)?))).collect();
    let Some((_, first)) = digests.first() else { return };
    // Learners do not count, since they may all have copied the database of one corrupt voter.
    let voters = members.iter().filter(|it| !it.member.is_learner).count();
    let votes =
        |digest| digests.iter().filter(|(it, own)| !it.member.is_learner && *own == digest).count();
    let revision = first.revision;
    if let Some((_, agreed)) = digests.iter().find(|(_, digest)| votes(*digest) > voters / 2) {
        for (member, _) in digests.iter().filter(|(_, digest)| digest != agreed) {
            let message = format!(
                "The data of {} differs from the quorum's at revision {revision}.",
                member.name
            );
            check.report("hash-mismatch", Critical, message, replace(facts, member)).about(member);
        }
    } else if digests.iter().any(|(_, digest)| digest != first) {
        let message =
            format!("The members' data differs at revision {revision}, and no quorum agrees.");
        check.report("hash-mismatch", Critical, message, choose_a_copy(facts));
    }
}

fn shadow(member: &MemberFacts, check: &mut Check) {
    if member.metric("retcd_shadow_differences_total") > Some(0) {
        let message = format!(
            "The data of the shadow {} differs from that of at least one voter.",
            member.name
        );
        let advice = "Do not migrate yet, and keep the shadow's data directory. Its status names the voters and the revision; either side may be wrong.";
        check
            .report(
                "shadow-differs",
                Warning,
                message,
                Fix::new(advice, [etcdctl_at(endpoint(member), &["endpoint", "status"])]),
            )
            .about(member);
    } else if member.metric("retcd_shadow_compared_revisions_total") == Some(0) {
        check.skip_member(member, "the shadow has not compared a revision yet");
    } else if member.metric("retcd_shadow_unwatched_voters") > Some(0) {
        check.skip_member(member, "the shadow cannot watch every voter; its status says why");
    }
}
