//! Turns responses by endpoint into facts by member. Its peers describe a member that is not
//! reached directly.

use retcd_api::etcdserverpb::{Member, MemberListResponse};
use retcd_api::retcdpb::{ConditionsResponse, MemberConditions, MemberReport};

use crate::condition::{self, Code};
use crate::facts::{
    Facts, Kind, Liveness, MemberFacts, Missing, Observation, Observed, Request, configuration,
};
use crate::metrics::Metrics;

/// What one endpoint has said.
#[derive(Debug, Clone)]
pub struct Response {
    pub seen: Observation,
    /// The member that has answered.
    pub member_id: Option<u64>,
    /// This member, and the others if it was asked for them. Empty from etcd.
    pub view: Observed<ConditionsResponse>,
}

impl Response {
    pub fn missing(endpoint: &str, reason: &Missing) -> Self {
        let seen = Observation { endpoint: endpoint.to_owned(), ..Observation::missing(reason) };
        Response { seen, member_id: None, view: Err(reason.clone()) }
    }

    /// Why the endpoint has not answered.
    pub fn silence(&self) -> Option<&String> {
        match &self.seen.status {
            Err(Missing::Other(cause)) => Some(cause),
            Ok(_) | Err(Missing::Login | Missing::Permission) => None,
        }
    }

    fn cluster_id(&self) -> Option<u64> {
        let of_status = self.seen.status.as_ref().ok().and_then(|it| it.header);
        Some(of_status.or_else(|| self.seen.list.as_ref().ok()?.header)?.cluster_id)
    }

    fn leader(&self) -> Option<u64> {
        Some(self.seen.status.as_ref().ok()?.leader)
    }

    fn states(&self) -> impl Iterator<Item = &MemberConditions> {
        self.view.iter().flat_map(|view| &view.members)
    }

    fn is_at(&self, member: &Member) -> bool {
        member.client_ur_ls.iter().any(|url| is_same(url, &self.seen.endpoint))
    }

    /// Whether this member has a quorum of its own, as after `--force-new-cluster`.
    fn is_split_from(&self, reference: &Response) -> bool {
        let members = |it: &Response| Some(configuration(&it.seen.list.as_ref().ok()?.members));
        self.seen.serves_reads == Ok(true)
            && members(self).is_some_and(|own| Some(own) != members(reference))
            && self.leader() != reference.leader()
    }
}

/// `earlier` are the facts of a survey that ended several heartbeats before.
pub fn merge(request: Request, responses: &[Response], earlier: Option<&Facts>) -> Facts {
    let cluster_id = choose_cluster(&request, responses, earlier);
    let is_own = |it: &&Response| it.cluster_id().is_none_or(|id| Some(id) == cluster_id);
    let mut own: Vec<&Response> = responses.iter().filter(is_own).collect();
    let mut facts = Facts { request, cluster_id, ..Facts::default() };
    if let Some((reference, list)) = reference_list(&own, &facts.request.lost) {
        own.retain(|it| !it.is_split_from(reference));
        facts.list = Some(list.clone());
    } else {
        let answering = own.iter().find(|it| it.silence().is_none());
        facts.missing_list = answering.and_then(|it| it.seen.list.clone().err());
    }
    let members = facts.list.clone().map_or_else(|| unlisted_members(&own), |it| it.members);
    for response in responses {
        let endpoint = response.seen.endpoint.clone();
        let is_listed = own.iter().any(|it| std::ptr::eq(*it, response))
            && members.iter().any(|it| Some(it.id) == response.member_id);
        if let Some(cause) = response.silence() {
            if facts.request.endpoints.contains(&endpoint)
                && !members.iter().any(|member| response.is_at(member))
            {
                facts.silent_endpoints.push((endpoint, cause.clone()));
            }
        } else if let Some(id) = response.cluster_id().filter(|_| !is_listed) {
            facts.foreign_endpoints.push((endpoint, id));
        }
    }
    facts.members = members.iter().map(|member| describe(member, &own, responses)).collect();
    facts.members.sort_by(|a, b| a.name.cmp(&b.name));
    facts.members.iter_mut().filter(|_| members.len() > 1).for_each(add_restart_obstacle);

    let leader = facts.leader().map(MemberFacts::id);
    let reports = own.iter().flat_map(|it| it.states()).filter(|it| id_of(it) == leader);
    let states =
        reports.filter_map(|it| Some(&it.report.as_ref()?.voters)).find(|it| !it.is_empty());
    for member in &mut facts.members {
        member.by_leader =
            states.into_iter().flatten().find(|it| it.member == member.id()).copied();
    }
    let found: Vec<_> = facts.members.iter().map(|it| liveness(it, &facts, earlier)).collect();
    for (member, liveness) in facts.members.iter_mut().zip(found) {
        member.liveness = liveness;
    }
    facts
}

/// The cluster of the last survey, or else that of most given endpoints, or else of the first.
fn choose_cluster(
    request: &Request,
    responses: &[Response],
    earlier: Option<&Facts>,
) -> Option<u64> {
    let given = responses.iter().filter(|it| request.endpoints.contains(&it.seen.endpoint));
    responses.iter().rev().filter_map(Response::cluster_id).max_by_key(|id| {
        let is_known = earlier.is_some_and(|it| it.cluster_id == Some(*id));
        (is_known, given.clone().filter(|it| it.cluster_id() == Some(*id)).count())
    })
}

/// Prefers a list that a quorum has confirmed, then the most common one, then the newest. That of
/// a lost member comes last.
fn reference_list<'a>(
    all: &[&'a Response],
    lost: &[u64],
) -> Option<(&'a Response, &'a MemberListResponse)> {
    let lists = || all.iter().rev().filter_map(|it| Some((*it, it.seen.list.as_ref().ok()?)));
    lists().max_by_key(|(Response { seen, member_id, .. }, list)| {
        let own = configuration(&list.members);
        (
            member_id.is_none_or(|id| !lost.contains(&id)),
            seen.serves_reads == Ok(true),
            lists().filter(|(_, other)| configuration(&other.members) == own).count(),
            seen.status.as_ref().map_or(0, |it| it.raft_applied_index),
        )
    })
}

/// The members that have answered, named by their endpoints.
fn unlisted_members(responses: &[&Response]) -> Vec<Member> {
    let answering = responses.iter().filter(|it| it.silence().is_none());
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
    members.dedup_by(|a, b| a.id == b.id && a.id != 0);
    members
}

/// `own` are the responses that may be from this cluster.
fn describe(member: &Member, own: &[&Response], all: &[Response]) -> MemberFacts {
    let is_from_member = |response: &&Response| match response.member_id {
        Some(id) => id == member.id,
        None => response.silence().is_none() && response.is_at(member),
    };
    // A given endpoint may be a load balancer.
    let direct = own.iter().copied().filter(is_from_member).min_by_key(|it| !it.is_at(member));
    let client_url = all.iter().find(|it| it.is_at(member)).map(|tried| {
        if direct.is_some_and(|it| it.is_at(member)) {
            return Ok(());
        }
        let other = || format!("another member answers at {}", tried.seen.endpoint);
        Err(tried.silence().cloned().unwrap_or_else(other))
    });
    // A member that has left the cluster may still answer its peers under its old ID.
    let is_foreign = |response: &Response| !own.iter().any(|it| std::ptr::eq(*it, response));
    let is_taken =
        direct.is_none() && all.iter().any(|it| it.member_id == Some(member.id) && is_foreign(it));
    let states = direct.iter().chain(own).flat_map(|it| it.states());
    let states: Vec<_> = states.filter(|it| id_of(it) == Some(member.id) && !is_taken).collect();
    let state = states.iter().find(|it| it.status.is_some());
    let report = state.and_then(|it| it.report.as_ref());
    let reason = Missing::because(match (&client_url, states.iter().find(|it| !is_reached(it))) {
        _ if member.name.is_empty() => "it was added, and has not started",
        (Some(Err(cause)), _) => cause,
        (_, Some(failed)) => &failed.error,
        _ if member.client_ur_ls.is_empty() => "it has no client URL",
        _ => "it cannot be asked from here",
    });
    let mut seen = direct.map_or_else(|| Observation::missing(&reason), |it| it.seen.clone());
    seen.status =
        seen.status.or_else(|reason| state.and_then(|it| it.status.clone()).ok_or(reason));
    let view = direct.map(|it| &it.view);
    let conditions = match (report, view, &seen.status) {
        (Some(report), ..) => Ok(report.conditions.clone()),
        (None, _, Err(reason)) | (None, Some(Err(reason)), _) => Err(reason.clone()),
        (None, _, Ok(status)) => {
            Ok(status.errors.iter().map(|it| condition::of_status_error(it)).collect())
        }
    };
    // Any etcd member may answer at a peer URL. Only a stream is opened under its ID.
    let reports = || own.iter().flat_map(|it| it.states()).filter_map(|it| it.report.as_ref());
    let has_stream =
        reports().next().is_none() || reports().any(|it| it.connected_peers.contains(&member.id));
    let is_up =
        direct.is_some() || state.is_some() || has_stream && states.iter().any(|it| is_reached(it));
    let answer_at = |url: &String| {
        Some((url.clone(), all.iter().find(|it| is_same(url, &it.seen.endpoint))?.member_id?))
    };
    let header = seen.status.as_ref().ok().and_then(|it| it.header);
    let release = seen.metrics.as_ref().ok().and_then(Metrics::release);
    let trips = state.iter().flat_map(|state| &state.round_trips);
    let failed = direct.iter().flat_map(|it| it.states()).filter(|it| !is_reached(it));
    MemberFacts {
        member: member.clone(),
        name: name(member),
        kind: kind(member, &seen, report.is_some_and(|it| it.is_shadow), own),
        is_retcd: state.is_some() || release.is_some_and(|it| it.starts_with("retcd")),
        liveness: if is_up { Liveness::Up } else { Liveness::Unknown },
        host: view.and_then(|it| it.as_ref().ok()?.host.clone()),
        has_open_peer_port: report.map(|it| it.has_open_peer_port),
        conditions,
        client_url,
        answering_ids: member.client_ur_ls.iter().filter_map(answer_at).collect(),
        by_leader: None,
        reached_peers: reached_peers(direct, report, &seen),
        peer_errors: failed.filter_map(|it| Some((id_of(it)?, it.error.clone()))).collect(),
        round_trips: trips.map(|trip| (trip.member, trip.seconds)).collect(),
        unapplied_entries: 0,
        current_revision: header.map_or(0, |it| it.revision),
        digest: Err(Missing::because("--no-hashes is set")),
        seen,
    }
}

/// etcd does not report this obstacle, but its command line shows it.
fn add_restart_obstacle(member: &mut MemberFacts) {
    let is_missing = member.has_flag("force-new-cluster") && !member.has(Code::RestartWouldFail);
    if is_missing && let Ok(conditions) = &mut member.conditions {
        let evidence = "--force-new-cluster is set, so a restart would remove all other members";
        conditions.push(condition::new(Code::RestartWouldFail, evidence));
    }
}

fn kind(member: &Member, seen: &Observation, is_shadow: bool, responses: &[&Response]) -> Kind {
    let views = || responses.iter().flat_map(|it| &it.view);
    let compares = |it: &Metrics| it.sum("retcd_shadow_compared_revisions_total").is_some();
    if is_shadow || seen.metrics.as_ref().is_ok_and(compares) {
        Kind::Shadow
    } else if views().any(|view| view.arbiters.contains(&member.id)) {
        Kind::Arbiter
    } else if views().any(|view| view.observers.contains(&member.id)) {
        Kind::Observer
    } else if member.is_learner {
        Kind::Learner
    } else {
        Kind::Voter
    }
}

fn reached_peers(
    direct: Option<&Response>,
    report: Option<&MemberReport>,
    seen: &Observation,
) -> Observed<Vec<u64>> {
    let Some(report) = report else {
        let metrics = seen.metrics.as_ref().map_err(Clone::clone)?;
        let active = metrics.active("etcd_network_active_peers", "Remote");
        return Ok(active.filter_map(|id| u64::from_str_radix(id, 16).ok()).collect());
    };
    let asked = || direct.iter().flat_map(|it| it.states());
    let mut peers = report.connected_peers.clone();
    // A stream stays open for some seconds after its link has failed.
    peers.retain(|id| !asked().any(|it| id_of(it) == Some(*id) && !is_reached(it)));
    Ok(peers)
}

fn liveness(member: &MemberFacts, facts: &Facts, earlier: Option<&Facts>) -> Liveness {
    if member.is_up() {
        return Liveness::Up;
    }
    // etcd reports its connection to a hanging member as active, so that proves nothing.
    let peers = facts.members.iter().filter_map(|it| it.reached_peers.as_ref().ok());
    let by_peers = peers.map(|peers| peers.contains(&member.id())).max().filter(|it| !it);
    let by_traffic = || {
        let has_sent = |it: &MemberFacts| has_sent_to_leader(it.id(), earlier?, facts);
        has_sent(member).filter(|_| facts.members.iter().any(|it| has_sent(it) == Some(true)))
    };
    match member.by_leader.map(|it| it.answers).or(by_peers).or_else(by_traffic) {
        Some(true) => Liveness::Up,
        None if !member.member.name.is_empty() => Liveness::Unknown,
        _ => Liveness::Down,
    }
}

fn has_sent_to_leader(id: u64, earlier: &Facts, facts: &Facts) -> Option<bool> {
    let (leader, from) = (facts.leader()?.id(), format!("{id:x}"));
    let received = |facts: &Facts| {
        let metrics = facts.member(leader)?.seen.metrics.as_ref().ok()?;
        let mut counters = metrics.named("etcd_network_peer_received_bytes_total");
        Some(counters.find(|it| it.label("From") == Some(&from))?.value)
    };
    Some(received(facts)? > received(earlier)?)
}

fn id_of(state: &MemberConditions) -> Option<u64> {
    Some(state.member.as_ref()?.id)
}

/// Whether the member has answered at its peer URL.
fn is_reached(state: &MemberConditions) -> bool {
    state.status.is_some() || state.error == retcd_load::ETCD_MEMBER
}

/// A member's name without control characters, or its ID until it has started.
pub fn name(member: &Member) -> String {
    if member.name.is_empty() {
        format!("{:x}", member.id)
    } else if member.name.contains(char::is_control) {
        retcd_go_format::quote::quote(member.name.as_bytes())
    } else {
        member.name.clone()
    }
}

/// Whether an endpoint, which may lack the scheme, is this URL.
pub fn is_same(url: &str, endpoint: &str) -> bool {
    url == endpoint || url.split_once("://").is_some_and(|(_, address)| address == endpoint)
}
