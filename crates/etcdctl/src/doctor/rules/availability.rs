//! Rules for quorum, redundancy and the state of each member.

use super::fixes::{etcdctl, etcdctl_at, read_log, remove, systemctl};
use crate::diagnosis::REPLACED_CLUSTER_ADVICE;
use crate::doctor::facts::{Facts, Liveness, MemberFacts};
use crate::doctor::report::Severity::{Critical, Warning};
use crate::doctor::report::{Check, Fix, Severity};

pub(super) fn quorum(facts: &Facts, check: &mut Check) {
    if facts.members.is_empty() || facts.missing_list.is_some() {
        return;
    }
    let voters = facts.voters().count();
    let needed = voters / 2 + 1;
    if let Some((endpoint, fix)) = successor(facts) {
        let message = format!(
            "Writes and linearizable reads fail, and {endpoint} belongs to another cluster."
        );
        check.report("no-quorum", Critical, message, fix);
        return;
    }
    if lacks_quorum(facts) {
        let up = facts.voters().filter(|it| it.is_up()).count();
        let message = format!(
            "Writes and linearizable reads fail. Voters that answer: {up} of {voters}; a quorum is {needed}."
        );
        let advice = "Start the missing voters on their hosts, or repair the network between the voters. If they are lost for good, \
                      use `etcdutl recover`.";
        check.report("no-quorum", Critical, message, Fix::new(advice, [systemctl("start")]));
        return;
    }
    if !facts.has_quorum() {
        check.skip("no member has served a linearizable read");
        return;
    }
    for member in facts.voters().filter(|it| it.liveness == Liveness::Unknown) {
        check.require(member, &member.seen.status);
    }
    let failed: Vec<&str> =
        facts.voters().filter(|it| has_failed(it)).map(|it| it.name.as_str()).collect();
    if !failed.is_empty() && voters - failed.len() <= needed {
        let message =
            format!("Without {}, one more failed voter stops the cluster.", failed.join(", "));
        let advice =
            "Fix the findings about these voters, and restart no other member until this succeeds.";
        let fix = Fix::new(advice, [etcdctl(facts, &["endpoint", "health", "--cluster"])]);
        check.report("no-redundancy", Critical, message, fix);
    } else if voters == 2 {
        let message = "The cluster has two voters, so it stops if either fails.".to_owned();
        let command = match facts
            .members
            .iter()
            .find(|it| it.kind() == "learner" && it.seen.metrics.is_ok())
        {
            Some(learner) => etcdctl(facts, &["member", "promote", &format!("{:x}", learner.id())]),
            None => etcdctl(facts, &["member", "add", "NAME", "--learner", "--peer-urls", "URL"]),
        };
        check.report(
            "two-voters",
            Warning,
            message,
            Fix::new("Add a third member as a learner, and promote it.", [command]),
        );
    }
}

pub(super) fn members(facts: &Facts, check: &mut Check) {
    // If no advertised URL works, this program probably runs outside the clients' network.
    let is_in_network = facts.members.iter().any(|it| it.client_url == Some(Ok(())));
    for member in &facts.members {
        let name = &member.name;
        match &member.liveness {
            Liveness::Down(_) if member.member.name.is_empty() => {
                let message = format!("Member {name} was added, but has never started.");
                let fix = Fix::new("Start it, or else remove it.", [remove(facts, member)]);
                check.report("member-not-started", Warning, message, fix).about(member);
                continue;
            }
            Liveness::Down(cause) => {
                let message = format!("{name} answers neither etcdctl nor its peers: {cause}.");
                let fix = Fix::new(
                    "On its host, check the log and the network, and restart it.",
                    [read_log(), systemctl("restart")],
                );
                let fix = successor(facts).map_or(fix, |(_, fix)| fix);
                check.report("member-down", Warning, message, fix).about(member);
                continue;
            }
            Liveness::Up if !lacks_quorum(facts) => progress(member, check),
            Liveness::Up | Liveness::Unknown => {}
        }
        check.require(member, &member.seen.status);
        match &member.client_url {
            Some(Err(cause)) if is_in_network => {
                let message = format!("{name} cannot be reached at its client URL: {cause}.");
                let advice = "On its host, correct the firewall, the certificate or --advertise-client-urls, and restart it.";
                check
                    .report(
                        "client-url-unreachable",
                        Warning,
                        message,
                        Fix::new(advice, [systemctl("restart")]),
                    )
                    .about(member);
            }
            Some(Err(cause)) => check.skip_member(member, cause),
            Some(Ok(())) | None => {}
        }
    }
}

/// Reports a running member that does not keep up with the cluster.
fn progress(member: &MemberFacts, check: &mut Check) {
    let Some((id, problem)) = stall(member) else { return };
    let severity = Severity::critical_if(id != "member-lagging" && !member.member.is_learner);
    let advice = "Check that a quorum of voters runs. On this member's host, look for network and disk errors.";
    check
        .report(id, severity, format!("{} {problem}.", member.name), Fix::new(advice, [read_log()]))
        .about(member);
}

fn stall(member: &MemberFacts) -> Option<(&'static str, String)> {
    if member.has_leader() == Some(false) {
        Some(("no-leader", "has no leader".to_owned()))
    } else if member.unapplied_entries > 0 {
        Some((
            "member-lagging",
            format!("lags behind the leader by at least {} entries", member.unapplied_entries),
        ))
    } else if member.seen.serves_reads == Ok(false) && member.kind() != "arbiter" {
        Some((
            "reads-fail",
            "does not serve linearizable reads within --command-timeout".to_owned(),
        ))
    } else {
        member.unfit.map(|problem| ("member-lagging", problem.to_owned()))
    }
}

fn has_failed(member: &MemberFacts) -> bool {
    matches!(member.liveness, Liveness::Down(_)) || stall(member).is_some()
}

/// A member that knows a leader may be unaware that the leader has lost its quorum, so failed reads count too.
fn lacks_quorum(facts: &Facts) -> bool {
    let working = facts.voters().filter(|it| !has_failed(it)).count();
    facts.missing_list.is_none() && !facts.has_quorum() && working <= facts.voters().count() / 2
}

/// An endpoint of a cluster that may have replaced this one, and a fix that does not bring the old quorum back.
fn successor(facts: &Facts) -> Option<(&str, Fix)> {
    let (endpoint, _) =
        facts.foreign_endpoints.iter().find(|(_, id)| Some(*id) != facts.cluster_id)?;
    let fix = Fix::new(REPLACED_CLUSTER_ADVICE, [etcdctl_at(endpoint, &["doctor"])]);
    lacks_quorum(facts).then_some((endpoint, fix))
}
