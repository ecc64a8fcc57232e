//! Rules for quorum, redundancy and the state of each member.

use crate::condition::Code;
use crate::facts::{Facts, Kind, Liveness, MemberFacts, names};
use crate::hash_comparison::HashComparison;
use crate::plan::{Action, Remedy, Step};
use crate::report::Severity::{Critical, Warning};
use crate::report::{Check, Severity};
use crate::shell::read_log;
use crate::state::State;
use crate::verdict::Verdict;

pub(super) fn quorum(facts: &Facts, check: &mut Check) {
    if facts.list.is_none() {
        return;
    }
    let Verdict { voters, quorum, answering, spare, working, unknown, .. } = Verdict::of(facts);
    if facts.lacks_quorum() {
        let message = format!(
            "Writes and linearizable reads fail. Voters that answer: {answering} of {voters}; a \
             quorum is {quorum}."
        );
        let remedy = if answering < quorum { Remedy::WholePlan } else { check_all_hosts() };
        check.report("no-quorum", Critical, message, remedy);
        return;
    }
    if let Some(stall) = facts.leader().and_then(|it| it.condition(Code::CommitsStalled)) {
        let message = "The cluster commits no entries, so writes wait.".to_owned();
        check.report("commits-stalled", Critical, message, check_all_hosts()).with_evidence(stall);
        return;
    }
    let mut failed = Vec::new();
    for voter in facts.voters() {
        match facts.state(voter) {
            State::Failed(_) => failed.push(voter),
            State::Unknown(gap) => check.skip_member(voter, gap),
            State::Works => {}
        }
    }
    // The finding about an outlier is critical by itself.
    failed.retain(|it| !facts.comparison().names(it.id()));
    if !facts.has_quorum() {
        check.skip("no member has served a linearizable read");
    } else if !failed.is_empty() && voters - failed.len() == quorum {
        let message = format!(
            "Without {}, one more failed voter stops the cluster. Restart no other member.",
            names(failed)
        );
        check.report("no-redundancy", Critical, message, Remedy::WholePlan);
    } else if voters == 2 {
        let message = "The cluster has two voters, so it stops if either fails.".to_owned();
        check.report("two-voters", Warning, message, Remedy::WhenHealthy(third_voter(facts)));
    } else if spare == 0
        && working > quorum
        && unknown.is_empty()
        && !facts.broken_links().is_empty()
    {
        let message = "Some voters cannot reach each other, so the loss of a voter may stop the \
                       cluster. Restart no member.";
        check.report("no-redundancy", Critical, message.to_owned(), Remedy::WholePlan);
    }
}

fn check_all_hosts() -> Remedy {
    let text = "On every voter's host, check that the member runs, that its disk works, and that \
                it reaches the other peer URLs. Start no member that lacks its data directory, or \
                that is declared lost.";
    Remedy::Now(Step::new(Action::Repair, text, [read_log()]))
}

fn third_voter(facts: &Facts) -> Step {
    // Only the member itself knows whether it is a shadow.
    let is_ready = |it: &&MemberFacts| it.kind == Kind::Learner && it.seen.metrics.is_ok();
    let Some(learner) = facts.members.iter().find(is_ready) else {
        let text = "Add a third member, with its name and peer URL in NAME and URL. Start it with \
                    an empty data directory and the settings that the command prints.";
        let add = facts.etcdctl(&["member", "add", "--learner"]);
        return Step::advice(text, [add + r#" --peer-urls "${URL:?}" "${NAME:?}""#]);
    };
    let leader = facts.leader().map_or_else(|| facts.best_endpoint(), MemberFacts::endpoint);
    let promote = facts.etcdctl_at(leader, &["member", "promote", &learner.hex_id()]);
    Step::new(Action::Run, format!("Promote the learner {}.", learner.name), [promote])
}

pub(super) fn members(facts: &Facts, check: &mut Check) {
    // If no advertised URL works, this program probably runs outside the clients' network.
    let is_in_network = facts.members.iter().any(|it| it.client_url == Some(Ok(())));
    for member in &facts.members {
        let name = &member.name;
        if facts.is_lost(member) {
            let message = format!("{name} is declared lost.");
            check.report("member-lost", Warning, message, Remedy::Data).about(member);
            doubt_loss(facts, member, check);
            continue;
        }
        if member.liveness == Liveness::Down || !member.is_up() && facts.lacks_quorum() {
            let (id, message) = if member.member.name.is_empty() {
                ("member-not-started", format!("Member {name} was added, but has never started."))
            } else {
                ("member-down", format!("{name} does not answer: {}.", member.absence()))
            };
            check.report(id, Warning, message, Remedy::Start(member.id())).about(member);
            continue;
        }
        if !facts.lacks_quorum() {
            progress(facts, member, check);
        }
        check.require(member, &member.seen.status);
        match &member.client_url {
            Some(Err(cause)) if is_in_network => {
                let message = format!("{name} cannot be reached at its client URL: {cause}.");
                let text = "Check that the member runs and does not hang. Correct its firewall, \
                            its certificate or --advertise-client-urls.";
                let remedy = Remedy::repair(member, text, [read_log()]);
                check.report("client-url-unreachable", Warning, message, remedy).about(member);
            }
            Some(Err(cause)) => check.skip_member(member, cause),
            Some(Ok(())) | None => {}
        }
    }
}

/// Reports a member that is declared lost, although nothing is seen to be wrong with it.
fn doubt_loss(facts: &Facts, member: &MemberFacts, check: &mut Check) {
    let evidence = match facts.compare(|_| true) {
        _ if !member.serves_reads()
            || member.is_damaged()
            || member.has(Code::RestartWouldFail) =>
        {
            return;
        }
        HashComparison::Equal => "it serves, and no difference in its data is known".to_owned(),
        HashComparison::Outliers(ids) if !ids.contains(&member.id()) => {
            let outliers = names(ids.iter().filter_map(|id| facts.member(*id)));
            format!("it serves, and a majority shows that the wrong data is that of {outliers}")
        }
        HashComparison::Outliers(_)
        | HashComparison::NoMajority { .. }
        | HashComparison::AskAgain { .. } => return,
    };
    let message = format!("{} is declared lost, but {evidence}.", member.name);
    let text = "Stop here, and check the IDs in --lost: they name a member that looks healthy. \
                Continue only if you mean to drop its data.";
    let remedy = Remedy::Now(Step::advice(text, []));
    check.report("lost-member-works", Critical, message, remedy).about(member);
}

/// Reports a running member that does not keep up with the cluster.
fn progress(facts: &Facts, member: &MemberFacts, check: &mut Check) {
    let Some((id, problem)) = member.stall().filter(|_| !member.is_damaged()) else { return };
    let severity = Severity::critical_if(id != "member-lagging" && member.is_voter());
    let text = "Look for network and disk errors, and repair their cause. The member then catches \
                up by itself.";
    let remedy = if facts.has_quorum() {
        Remedy::repair(member, text, [read_log()])
    } else {
        check_all_hosts()
    };
    check.report(id, severity, format!("{} {problem}.", member.name), remedy).about(member);
}
