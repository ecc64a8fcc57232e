//! What a survey shows: who is missing, what that means, and what to do.
//!
//! A member is missing if it answers neither this program nor any member that does. So client URLs that cannot be reached from
//! here do not count against members of retcd, and neither does an arbiter, which has none.

use retcd_api::etcdserverpb::{Member, StatusResponse};
use retcd_api::retcdpb::{MemberState, VoterState};
use retcd_client::{Client, Error};
use retcd_command_line::Failure;

use super::{Outcome, Probe, Survey};
use crate::print::printable;

/// The advice without a quorum if another cluster answers too. `etcdutl recover` would create a second live cluster.
pub(crate) const REPLACED_CLUSTER_ADVICE: &str = "If the other cluster was recovered or restored from this one, do not start or \
    recover the old members: stop them, and let them join it with empty data directories.";

/// The count of the members that vote.
#[derive(Debug, Clone, Copy)]
struct Voters {
    answering: usize,
    all: usize,
}

impl Voters {
    fn needed(self) -> usize {
        self.all / 2 + 1
    }
}

impl std::fmt::Display for Voters {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Voters { answering, all }, needed) = (*self, self.needed());
        let answer = if answering == 1 { "answers" } else { "answer" };
        write!(formatter, "{answering} of {all} voters {answer}, {needed} are needed")
    }
}

/// What a member is called: its name, or its ID until it has started.
pub(crate) fn name(member: &Member) -> String {
    if member.name.is_empty() {
        format!("{:x}", member.id)
    } else {
        printable(member.name.as_bytes())
    }
}

impl Survey {
    /// The failure with the notes before it, and the cause at its end.
    pub(crate) fn explain(&self, mut failure: Failure) -> Failure {
        failure.is_unanswered = false;
        failure.with_note(self.notes()).with_cause(self.cause())
    }

    /// Why requests get no answer, in one line.
    pub(crate) fn cause(&self) -> Option<String> {
        if self.lacks_majority() {
            let lack = if self.knows_leader() { "no quorum" } else { "no leader and no quorum" };
            let missing = self.missing().filter(|member| !member.is_learner);
            let missing: Vec<String> = missing.map(name).collect();
            return Some(format!("{lack}: {}; missing: {}", self.voters(), missing.join(", ")));
        }
        let leaderless = self.leaderless();
        let mut causes = Vec::new();
        if !leaderless.is_empty() {
            causes.push(format!("no leader at {}", leaderless.join(", ")));
        } else if self.has_answers() {
            return None;
        }
        if self.list.is_none() {
            causes.extend(self.probes.iter().filter_map(Probe::silence).map(str::to_owned));
        }
        (!causes.is_empty()).then(|| causes.join("; "))
    }

    /// What is wrong with the members, in sentences. Empty if nothing is.
    pub(crate) fn notes(&self) -> Vec<String> {
        let missing = self.missing().map(|member| {
            format!("{} (ID {:x}) is missing: {}", name(member), member.id, self.absence(member))
        });
        let mut notes: Vec<String> = missing.chain(self.broken_links()).collect();
        let unfit: Vec<_> =
            self.unfit_voters().filter(|(member, _)| self.answers(member)).collect();
        notes.extend(unfit.iter().map(|(member, problem)| format!("{} {problem}.", name(member))));
        let voters = self.voters();
        if self.lacks_majority() {
            notes.extend([
                format!("No majority: {voters}. Writes and linearizable reads stop."),
                "Reads with --consistency=s still work, and may be old.".to_owned(),
            ]);
            notes.extend(match self.foreign_endpoint() {
                Some(endpoint) => [format!("{endpoint} belongs to another cluster."), REPLACED_CLUSTER_ADVICE.to_owned()],
                None => [
                    "Start the missing voters again, or repair the network to them.".to_owned(),
                    "If they are gone for good, `etcdutl recover` makes a new cluster of what is left."
                        .to_owned(),
                ],
            });
            return notes;
        }
        if unfit.is_empty()
            && voters.answering < voters.all
            && voters.answering >= voters.needed()
            && self.knows_leader()
        {
            notes.push(match voters.answering - voters.needed() {
                0 => format!("{voters}: one more loss stops writes."),
                spare => format!("{voters}: the cluster can lose {spare} more."),
            });
        }
        let needed = self.started_voters().filter(|(_, state)| state.is_needed);
        let needed: Vec<_> = needed.map(|(member, _)| name(member)).collect();
        if !needed.is_empty() && self.unfit_voters().next().is_some() {
            notes.push(format!("The cluster cannot go on without: {}.", needed.join(", ")));
        }
        notes
    }

    /// The started voters that the leader cannot rely on, each with the reason.
    pub(crate) fn unfit_voters(&self) -> impl Iterator<Item = (&Member, &'static str)> {
        self.started_voters().filter_map(|(member, state)| match state {
            VoterState { answers: false, .. } => Some((member, "does not answer the leader")),
            VoterState { is_damaged: true, .. } => Some((member, "has damaged files")),
            VoterState { is_caught_up: false, .. } => Some((member, "lags behind the leader")),
            _ => None,
        })
    }

    fn started_voters(&self) -> impl Iterator<Item = (&Member, &VoterState)> {
        let started = self.members().iter().filter(|member| !member.name.is_empty());
        started.filter_map(|it| {
            Some((it, self.voter_states.iter().find(|state| state.member == it.id)?))
        })
    }

    /// The names of the started voters without client URLs, such as an arbiter, that are missing or have no leader. No check of an
    /// endpoint finds them.
    pub(crate) async fn failed_voters_without_endpoint(&mut self, client: &Client) -> Vec<String> {
        let has_no_endpoint = |member: &&Member| {
            !member.is_learner && !member.name.is_empty() && member.client_ur_ls.is_empty()
        };
        if self.views().next().is_none() && self.members().iter().any(|it| has_no_endpoint(&it)) {
            // A member that drops packets delays the view beyond the time limit of a survey.
            match (client.inspection().members().await, self.probes.first_mut()) {
                (Ok(view), Some(probe)) => probe.view = view.members,
                (Err(Error::DeadlineExceeded { .. }), _) => {}
                // etcd members do not tell whom they reach.
                _ => return Vec::new(),
            }
        }
        let has_failed = |member: &&Member| {
            !self.answers(member) || self.status_of(member.id).is_some_and(|it| it.leader == 0)
        };
        self.members().iter().filter(has_no_endpoint).filter(has_failed).map(name).collect()
    }

    /// Whether too few voters answer to elect a leader.
    pub(crate) fn lacks_majority(&self) -> bool {
        let voters = self.voters();
        // Members of etcd do not tell whom they reach. While they have a leader, the others may be out of reach from here only.
        let is_reliable = self.views().next().is_some() || !self.knows_leader();
        voters.all > 0 && voters.answering < voters.needed() && is_reliable
    }

    /// Whether a cluster that has worked has lost its majority, and its members have noticed. Not while it starts for the first time.
    pub(crate) fn has_stopped(&self) -> bool {
        let has_worked = self.members().iter().any(|member| !member.client_ur_ls.is_empty());
        has_worked && self.lacks_majority() && !self.knows_leader()
    }

    pub(crate) fn has_answers(&self) -> bool {
        self.probes.iter().any(|probe| probe.silence().is_none())
    }

    pub(crate) fn members(&self) -> &[Member] {
        self.list.as_ref().map_or(&[], |list| &list.members)
    }

    /// What a member has said, to this program or to another member.
    pub(crate) fn status_of(&self, id: u64) -> Option<&StatusResponse> {
        let direct = self.probes.iter().find(|probe| probe.member_id() == Some(id));
        let relayed = || self.states_of(id).find_map(|state| state.status.as_ref());
        direct.and_then(Probe::status).or_else(relayed)
    }

    /// Why an endpoint does not answer; `None` if it does, or was not asked.
    pub(crate) fn silence_of(&self, endpoint: &str) -> Option<&str> {
        self.probes.iter().find(|probe| probe.endpoint == endpoint)?.silence()
    }

    pub(crate) fn answers(&self, member: &Member) -> bool {
        let is_denied = |probe: &Probe| {
            matches!(probe.outcome, Outcome::Denied { .. })
                && member.client_ur_ls.contains(&probe.endpoint)
        };
        self.status_of(member.id).is_some()
            || self.states_of(member.id).any(is_reached)
            || self.probes.iter().any(is_denied)
    }

    /// A member's client URL at which another cluster answers.
    fn foreign_endpoint(&self) -> Option<&str> {
        let own = self.list.as_ref()?.header?.cluster_id;
        self.probes.iter().find_map(|probe| {
            (probe.status()?.header?.cluster_id != own).then_some(probe.endpoint.as_str())
        })
    }

    fn missing(&self) -> impl Iterator<Item = &Member> {
        self.members().iter().filter(|member| !self.answers(member))
    }

    /// Why a member is missing.
    pub(crate) fn absence(&self, member: &Member) -> String {
        if member.name.is_empty() {
            return "it was added, and has not started".to_owned();
        }
        let direct = member.client_ur_ls.iter().find_map(|url| self.silence_of(url));
        let relayed = self.states_of(member.id).map(|state| state.error.as_str()).next();
        direct.or(relayed).unwrap_or("it cannot be asked from here").to_owned()
    }

    /// Which members answer, but not at their peer URLs.
    fn broken_links(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for from in self.members() {
            let own = self.probes.iter().filter(|probe| probe.member_id() == Some(from.id));
            let Some(view) = own.map(|probe| &probe.view).find(|view| !view.is_empty()) else {
                continue;
            };
            for state in view.iter().filter(|state| !is_reached(state)) {
                if let Some(to) = state.member.as_ref().filter(|to| self.answers(to)) {
                    let (from, to, error) = (name(from), name(to), &state.error);
                    lines.push(format!("{from} cannot reach {to} at its peer URL: {error}"));
                }
            }
        }
        lines
    }

    fn voters(&self) -> Voters {
        let voters = || self.members().iter().filter(|member| !member.is_learner);
        let answering = voters().filter(|member| self.answers(member)).count();
        Voters { answering, all: voters().count() }
    }

    fn knows_leader(&self) -> bool {
        let mut statuses = self.members().iter().filter_map(|member| self.status_of(member.id));
        statuses.any(|status| status.leader != 0)
    }

    /// The members that know no leader; without a list, the endpoints.
    fn leaderless(&self) -> Vec<String> {
        if self.list.is_some() {
            let has_none = |id| self.status_of(id).is_some_and(|status| status.leader == 0);
            return self.members().iter().filter(|member| has_none(member.id)).map(name).collect();
        }
        let has_none = |probe: &&Probe| match &probe.outcome {
            Outcome::Status(status) => status.leader == 0,
            Outcome::Denied { has_leader } => !has_leader,
            Outcome::Silent(_) => false,
        };
        self.probes.iter().filter(has_none).map(|probe| probe.endpoint.clone()).collect()
    }

    fn views(&self) -> impl Iterator<Item = &MemberState> {
        self.probes.iter().flat_map(|probe| &probe.view)
    }

    /// One member, as each of the others sees it.
    pub(crate) fn states_of(&self, id: u64) -> impl Iterator<Item = &MemberState> {
        self.views().filter(move |state| state.member.as_ref().is_some_and(|it| it.id == id))
    }
}

impl Probe {
    pub(crate) fn status(&self) -> Option<&StatusResponse> {
        match &self.outcome {
            Outcome::Status(status) => Some(status),
            Outcome::Denied { .. } | Outcome::Silent(_) => None,
        }
    }

    fn member_id(&self) -> Option<u64> {
        Some(self.status()?.header?.member_id)
    }

    fn silence(&self) -> Option<&str> {
        match &self.outcome {
            Outcome::Silent(cause) => Some(cause),
            Outcome::Status(_) | Outcome::Denied { .. } => None,
        }
    }
}

/// Whether the member has answered at its peer URL.
pub(crate) fn is_reached(state: &MemberState) -> bool {
    state.status.is_some() || state.error.contains(retcd_load::ETCD_MEMBER)
}

#[cfg(test)]
mod tests {
    use retcd_api::etcdserverpb::{MemberListResponse, ResponseHeader};

    use super::*;

    /// Three voters, of which only the first can be reached from here. It knows this leader.
    fn survey(leader: u64) -> Survey {
        let member = |id| Member {
            id,
            name: format!("m{id}"),
            client_ur_ls: vec![format!("http://m{id}:1")],
            ..Default::default()
        };
        let header = Some(ResponseHeader { member_id: 1, ..Default::default() });
        let outcome =
            Outcome::Status(Box::new(StatusResponse { header, leader, ..Default::default() }));
        Survey {
            list: Some(MemberListResponse { header, members: (1..=3).map(member).collect() }),
            probes: vec![Probe { endpoint: "forwarded:1".to_owned(), outcome, view: Vec::new() }],
            voter_states: Vec::new(),
        }
    }

    #[test]
    fn members_that_are_out_of_reach_from_here_only_are_no_lost_majority() {
        assert_eq!(survey(2).cause(), None);
        let mut relayed = survey(2);
        let state = |member: &Member| MemberState {
            member: Some(member.clone()),
            status: Some(StatusResponse { leader: 2, ..Default::default() }),
            ..Default::default()
        };
        relayed.probes[0].view = relayed.members().iter().map(state).collect();
        assert_eq!((relayed.cause(), relayed.notes()), (None, Vec::new()));
    }

    #[test]
    fn a_voter_that_answers_but_lags_is_named_with_those_that_are_needed() {
        let mut survey = survey(2);
        let state = |member: &Member| {
            let status = Some(StatusResponse { leader: 2, ..Default::default() });
            MemberState { member: Some(member.clone()), status, ..Default::default() }
        };
        survey.probes[0].view = survey.members().iter().map(state).collect();
        survey.voter_states = vec![VoterState::default(); 3];
        for (id, state) in (1..).zip(&mut survey.voter_states) {
            (state.member, state.answers, state.is_caught_up, state.is_needed) =
                (id, true, id != 3, id != 3);
        }
        let expected = ["m3 lags behind the leader.", "The cluster cannot go on without: m1, m2."];
        assert_eq!(survey.notes(), expected);
    }

    #[test]
    fn recovery_is_not_advised_if_another_cluster_has_a_members_url() {
        let mut survey = survey(0);
        assert!(survey.notes().concat().contains("etcdutl recover"));
        let header = Some(ResponseHeader { cluster_id: 7, member_id: 9, ..Default::default() });
        let outcome = Outcome::Status(Box::new(StatusResponse { header, ..Default::default() }));
        survey.probes.push(Probe { endpoint: "http://m2:1".to_owned(), outcome, view: Vec::new() });
        let notes = survey.notes().concat();
        assert!(notes.contains("http://m2:1 belongs to another cluster"), "{notes}");
        assert!(!notes.contains("etcdutl recover"), "{notes}");
    }

    #[test]
    fn a_cluster_that_starts_for_the_first_time_is_waited_for() {
        let mut survey = survey(0);
        assert!(survey.has_stopped());
        survey.list.as_mut().unwrap().members.iter_mut().for_each(|it| it.client_ur_ls.clear());
        assert!(!survey.has_stopped());
    }
}
