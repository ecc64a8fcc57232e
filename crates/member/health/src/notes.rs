//! The verdict in short sentences, for `top` and for commands that got no answer.

use crate::facts::{Facts, MemberFacts, names};
use crate::state::State;
use crate::verdict::{Level, Verdict};

/// The advice without a quorum if another cluster answers too. `etcdutl recover` would create a
/// second live cluster.
pub(crate) const REPLACED_CLUSTER_ADVICE: &str = "If the other cluster was recovered or restored \
    from this one, do not start or recover the old members: stop them, and move their data \
    directories aside. Before they start again, replace their --initial-cluster flags with --join, \
    naming the other cluster's peer URLs, and --cluster-id=any; for etcd, use the settings that \
    `member add` prints there. With the old flags, an empty member may bootstrap a second cluster.";

/// Why requests get no answer, in one line.
pub fn cause(facts: &Facts) -> Option<String> {
    if lacks_majority(facts) {
        let lack = if facts.leader().is_some() { "no quorum" } else { "no leader and no quorum" };
        let missing = names(listed(facts).filter(|it| it.is_voter() && !it.is_up()));
        return Some(format!("{lack}: {}; missing: {missing}", count(facts)));
    }
    let leaderless = names(facts.members.iter().filter(|it| it.has_leader() == Some(false)));
    let mut causes = Vec::new();
    if !leaderless.is_empty() {
        causes.push(format!("no leader at {leaderless}"));
    } else if !facts.members.is_empty() {
        return None;
    }
    if facts.list.is_none() {
        causes.extend(facts.silent_endpoints.iter().map(|(_, cause)| cause.clone()));
    }
    (!causes.is_empty()).then(|| causes.join("; "))
}

/// Which members are missing, and what that means.
pub fn missing(facts: &Facts, verdict: &Verdict) -> Vec<String> {
    let missing = listed(facts).filter(|it| !it.is_up());
    let mut notes: Vec<String> = missing
        .map(|it| format!("{} (ID {:x}) is missing: {}", it.name, it.id(), it.absence()))
        .collect();
    let voters = count(facts);
    if lacks_majority(facts) {
        notes.extend([
            format!("No majority: {voters}. Writes and linearizable reads stop."),
            "Reads with --consistency=s still work, and may be old.".to_owned(),
        ]);
        notes.extend(match facts.foreign_endpoints.first() {
            Some((endpoint, _)) => {
                [format!("{endpoint} belongs to another cluster."), REPLACED_CLUSTER_ADVICE.into()]
            }
            None => [
                "Start the missing voters again, or repair the network to them.".to_owned(),
                "If they are gone for good, `etcdutl recover` makes a new cluster of what is left."
                    .to_owned(),
            ],
        });
    } else if verdict.answering < verdict.voters && verdict.level != Level::Critical {
        if verdict.spare > 0 {
            notes.push(format!("{voters}: the cluster can lose {} more.", verdict.spare));
        } else if verdict.unknown.is_empty() || verdict.answering == verdict.quorum {
            notes.push(format!("{voters}: one more loss stops writes."));
        }
    }
    notes
}

/// What is wrong with the members that answer, and which of them the cluster depends on.
pub fn impaired(facts: &Facts) -> Vec<String> {
    let running = || listed(facts).filter(|it| it.is_up());
    let mut notes = Vec::new();
    for (from, to) in running().flat_map(|from| running().map(move |to| (from, to))) {
        let error = from.peer_errors.get(&to.id()).map(String::as_str);
        let is_broken = from.is_voter() && to.is_voter() && from.reaches(to) == Some(false);
        if let Some(error) = error.or_else(|| is_broken.then_some("no connection")) {
            notes.push(format!("{}: {error}", from.cannot_reach(to)));
        }
    }
    if facts.lacks_quorum() {
        return notes;
    }
    for voter in running().filter(|it| it.is_voter()) {
        if let State::Failed(problem) = facts.state(voter) {
            notes.push(format!("{} {problem}.", voter.name));
        }
    }
    let needed = names(listed(facts).filter(|it| it.by_leader.is_some_and(|it| it.is_needed)));
    if !needed.is_empty() && !facts.voters().all(|it| facts.works(it)) {
        notes.push(format!("The cluster cannot go on without: {needed}."));
    }
    notes
}

/// Whether too few voters answer to elect a leader.
pub fn lacks_majority(facts: &Facts) -> bool {
    facts.lacks_quorum() && facts.voters().filter(|it| it.is_up()).count() < facts.quorum()
}

/// Whether a cluster has lost its majority, and its members have noticed. A cluster that starts for
/// the first time has not.
pub fn has_stopped(facts: &Facts) -> bool {
    let has_worked = listed(facts).any(|it| !it.member.client_ur_ls.is_empty());
    has_worked && lacks_majority(facts) && facts.leader().is_none()
}

/// In the order of the member list.
fn listed(facts: &Facts) -> impl Iterator<Item = &MemberFacts> {
    facts.list.iter().flat_map(|list| &list.members).filter_map(|it| facts.member(it.id))
}

fn count(facts: &Facts) -> String {
    let (answering, all) = (facts.voters().filter(|it| it.is_up()).count(), facts.voters().count());
    let answer = if answering == 1 { "answers" } else { "answer" };
    format!("{answering} of {all} voters {answer}, {} are needed", facts.quorum())
}
