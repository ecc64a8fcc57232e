//! Turns responses by endpoint into facts by member. A member that cannot be reached from here is described by its peers.

use retcd_api::etcdserverpb::{Member, MemberListResponse};

use super::endpoint::Response;
use crate::diagnosis::{Outcome, Probe, Survey, is_reached, is_same, name};
use crate::doctor::facts::{
    Facts, Liveness, MemberFacts, Missing, Observation, Observed, configuration,
};

/// The cluster is that of the first endpoint that answers.
pub(super) fn merge(responses: &[Response], given: &[String]) -> Facts {
    let cluster_of =
        |response: &Response| Some(response.seen.status.as_ref().ok()?.header?.cluster_id);
    let cluster_id = responses.iter().find_map(cluster_of);
    let is_own =
        |response: &&Response| cluster_of(response).is_none_or(|id| Some(id) == cluster_id);
    let own: Vec<&Response> = responses.iter().filter(is_own).collect();
    let mut facts = Facts { cluster_id, ..Facts::default() };

    let members = reference_list(&own).unwrap_or_else(|| {
        let answering = own.iter().find(|it| silence(it).is_none());
        facts.missing_list = answering.and_then(|it| it.seen.list.clone().err());
        unlisted_members(&own)
    });
    let voter_states = own.iter().map(|it| &it.voter_states).find(|states| !states.is_empty());
    let survey = Survey {
        probes: own.iter().map(|response| probe(response, &members)).collect(),
        list: Some(MemberListResponse { header: None, members }),
        voter_states: voter_states.cloned().unwrap_or_default(),
    };
    facts.members = survey.members().iter().map(|member| describe(member, &own, &survey)).collect();
    facts.members.sort_by(|a, b| a.name.cmp(&b.name));

    for response in responses {
        let endpoint = response.seen.endpoint.clone();
        let is_listed = survey.members().iter().any(|it| Some(it.id) == response.member_id);
        if let Some(id) = cluster_of(response).filter(|_| !is_own(&response) || !is_listed) {
            facts.foreign_endpoints.push((endpoint, id));
        } else if let Some(cause) = silence(response)
            && given.contains(&endpoint)
            && !survey.members().iter().any(|member| advertises(member, response))
        {
            facts.silent_endpoints.push((endpoint, cause.clone()));
        }
    }
    facts
}

/// Whether a member counts as up although it has given its status neither to this program nor to another member.
pub(super) fn is_unconfirmed(member: &MemberFacts) -> bool {
    member.is_up() && member.seen.endpoint.is_empty() && member.status().is_none()
}

/// Marks unconfirmed members as down if they have sent nothing to the leader between two rounds, while others have. etcd may report
/// its connection to a hanging member as active.
pub(super) fn mark_hanging(earlier: &Facts, facts: &mut Facts) {
    let received = |facts: &Facts, from: u64| {
        let leader =
            facts.members.iter().find(|it| it.metric("etcd_server_is_leader") == Some(1))?;
        let mut counters =
            leader.seen.metrics.as_ref().ok()?.named("etcd_network_peer_received_bytes_total");
        let from = format!("{from:x}");
        Some((leader.id(), counters.find(|it| it.label("From") == Some(&from))?.value))
    };
    let has_sent = |member: &MemberFacts| {
        let (earlier_leader, before) = received(earlier, member.id())?;
        let (leader, after) = received(facts, member.id())?;
        (leader == earlier_leader).then_some(after > before)
    };
    let senders: Vec<_> = facts.members.iter().map(has_sent).collect();
    for (member, has_sent) in facts.members.iter_mut().zip(&senders) {
        if is_unconfirmed(member) && *has_sent == Some(false) && senders.contains(&Some(true)) {
            member.liveness = Liveness::Down("the leader receives nothing from it".to_owned());
        }
    }
}

/// Prefers a list that a quorum has confirmed, then the most common one, then the newest.
fn reference_list(responses: &[&Response]) -> Option<Vec<Member>> {
    let lists = || responses.iter().filter_map(|it| Some((&it.seen, it.seen.list.as_ref().ok()?)));
    let best = lists().max_by_key(|(seen, list)| {
        let holders =
            lists().filter(|(_, other)| configuration(other) == configuration(list)).count();
        (
            seen.serves_reads == Ok(true),
            holders,
            seen.status.as_ref().map_or(0, |it| it.raft_applied_index),
        )
    });
    best.map(|(_, list)| list.clone())
}

/// The members that have answered, named by their endpoints.
fn unlisted_members(responses: &[&Response]) -> Vec<Member> {
    let answering = responses.iter().filter(|it| silence(it).is_none());
    let mut members: Vec<Member> = answering
        .map(|Response { seen, member_id, .. }| Member {
            id: member_id.unwrap_or(0),
            name: seen.endpoint.clone(),
            client_ur_ls: vec![seen.endpoint.clone()],
            is_learner: seen.status.as_ref().is_ok_and(|status| status.is_learner),
            ..Member::default()
        })
        .collect();
    members.sort_by_key(|member| member.id);
    members.dedup_by_key(|member| member.id);
    members
}

fn probe(response: &Response, members: &[Member]) -> Probe {
    let Observation { endpoint, status, .. } = &response.seen;
    let advertised =
        members.iter().flat_map(|it| &it.client_ur_ls).find(|url| is_same(url, endpoint));
    let outcome = match status {
        Ok(status) => Outcome::Status(Box::new(status.clone())),
        Err(Missing::Login | Missing::Permission) => Outcome::Denied { has_leader: true },
        Err(Missing::Other(cause)) => Outcome::Silent(cause.clone()),
    };
    Probe { endpoint: advertised.unwrap_or(endpoint).clone(), outcome, view: response.view.clone() }
}

fn describe(member: &Member, responses: &[&Response], survey: &Survey) -> MemberFacts {
    let is_from_member = |response: &&&Response| match response.member_id {
        Some(id) => id == member.id,
        None => silence(response).is_none() && advertises(member, response),
    };
    // A given endpoint may be a load balancer.
    let direct = responses.iter().filter(is_from_member).min_by_key(|it| !advertises(member, it));
    let client_url = responses.iter().find(|it| advertises(member, it)).map(|tried| {
        if direct.is_some_and(|it| advertises(member, it)) {
            return Ok(());
        }
        Err(silence(tried)
            .cloned()
            .unwrap_or_else(|| format!("another member answers at {}", tried.seen.endpoint)))
    });
    let reason = Missing::because(match &client_url {
        Some(Err(cause)) => cause,
        _ if member.client_ur_ls.is_empty() => "it has no client URL",
        _ => "its client URL lacks the TLS of --endpoints, or belongs to another cluster",
    });
    let mut seen = direct.map_or_else(|| Observation::missing(&reason), |it| it.seen.clone());
    seen.status = seen.status.or_else(|reason| survey.status_of(member.id).cloned().ok_or(reason));
    let round_trips = survey.states_of(member.id).flat_map(|state| &state.round_trips);
    MemberFacts {
        member: member.clone(),
        name: name(member),
        liveness: if direct.is_some() { Liveness::Up } else { liveness(member, responses, survey) },
        seen,
        client_url,
        unfit: survey.unfit_voters().find(|(it, _)| it.id == member.id).map(|(_, problem)| problem),
        reached_peers: direct.map_or(Err(reason), |it| reached_peers(it)),
        round_trips: round_trips.map(|trip| (trip.member, trip.seconds)).collect(),
        unapplied_entries: 0,
        digest: Err(Missing::because("--no-hashes is set")),
    }
}

/// Of a member that has not answered directly.
fn liveness(member: &Member, responses: &[&Response], survey: &Survey) -> Liveness {
    let by_leader =
        survey.voter_states.iter().find(|it| it.member == member.id).map(|it| it.answers);
    let by_peers =
        responses.iter().filter_map(|it| Some(reached_peers(it).ok()?.contains(&member.id))).max();
    match by_leader.or(by_peers) {
        _ if survey.answers(member) => Liveness::Up,
        Some(true) => Liveness::Up,
        None if !member.name.is_empty() => Liveness::Unknown,
        _ => Liveness::Down(survey.absence(member)),
    }
}

fn reached_peers(response: &Response) -> Observed<Vec<u64>> {
    if !response.view.is_empty() {
        let reached = response.view.iter().filter(|state| is_reached(state));
        return Ok(reached.filter_map(|state| Some(state.member.as_ref()?.id)).collect());
    }
    let metrics = response.seen.metrics.as_ref().map_err(Clone::clone)?;
    let active = metrics.active("etcd_network_active_peers", "Remote");
    Ok(active.filter_map(|id| u64::from_str_radix(id, 16).ok()).collect())
}

fn advertises(member: &Member, response: &Response) -> bool {
    member.client_ur_ls.iter().any(|url| is_same(url, &response.seen.endpoint))
}

/// Why an endpoint has not answered.
fn silence(response: &Response) -> Option<&String> {
    match &response.seen.status {
        Err(Missing::Other(cause)) => Some(cause),
        Ok(_) | Err(Missing::Login | Missing::Permission) => None,
    }
}
