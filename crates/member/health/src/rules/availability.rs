//! Rules for quorum, redundancy and the state of each member.

use crate::condition::Code;
use crate::facts::{Facts, Liveness, MemberFacts, names};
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
    let lacks_links = spare == 0 && working > quorum && unknown.is_empty();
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
        let step = Step::advice("Add a third voter, or promote a learner that is no shadow.", []);
        check.report("two-voters", Warning, message, Remedy::WhenHealthy(step));
    } else if lacks_links && !facts.broken_links().is_empty() {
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
    let is_heard =
        member.serves_reads() || member.by_leader.is_some_and(|it| it.is_caught_up && it.answers);
    let is_bad = member.is_damaged() || member.has(Code::RestartWouldFail);
    if !is_heard || is_bad || facts.compare(|_| true).names(member.id()) {
        return;
    }
    let message = format!("{} is declared lost, but it works, and is not outvoted.", member.name);
    let text = "Stop here, and check the IDs in --lost: they name a member that looks healthy. \
                Continue only if you mean to drop its data.";
    let remedy = Remedy::Now(Step::advice(text, []));
    check.report("lost-member-works", Critical, message, remedy).about(member);
}

/// Reports a running member that does not keep up with the cluster.
fn progress(facts: &Facts, member: &MemberFacts, check: &mut Check) {
    let Some((id, problem)) = member.stall().filter(|_| !member.is_damaged()) else { return };
    let severity = Severity::critical_if(id != "member-lagging" && member.is_voter());
    let text = if member.is_installing() {
        "Wait until the member has built its key index. Its log shows the remaining time."
    } else {
        "Look for network and disk errors, and repair their cause. The member then catches up by \
         itself."
    };
    let remedy = if facts.has_quorum() {
        Remedy::repair(member, text, [read_log()])
    } else {
        check_all_hosts()
    };
    check.report(id, severity, format!("{} {problem}.", member.name), remedy).about(member);
}
