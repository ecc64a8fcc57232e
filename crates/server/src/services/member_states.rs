//! The state of this member, and those of the others, which it asks at their peer URLs.

use std::time::Duration;

use http::StatusCode;
use retcd_api::etcdserverpb::Member;
use retcd_api::retcdpb::{MemberConditions, MemberReport, MemberState, RoundTrip, VoterState};
use retcd_load::ETCD_MEMBER;
use retcd_net::Url;
use retcd_peer::{Network, client};
use retcd_replica::redundancy::{Progress, Redundancy};
use tokio::task::JoinSet;

use super::{Services, admission, cluster, conditions, maintenance};

pub(super) const NO_PEER_URL: &str = "the member has no usable peer URL";

/// May be called on the background runtime.
pub(super) async fn own(services: &Services) -> MemberConditions {
    let (node, network) = (&services.node, services.node.membership.network());
    let mut state = MemberConditions::default();
    // A member that has just joined does not yet find itself in the list.
    let id = node.local.member_id();
    let unlisted = || Member { id, name: services.config.name.clone(), ..Member::default() };
    state.member = Some(services.reader.member(id).map_or_else(unlisted, cluster::to_inspected));
    state.status = Some(maintenance::own_status(services).await);
    for (member, took) in network.round_trips() {
        state.round_trips.push(RoundTrip { member, seconds: took.as_secs_f64() });
    }
    let mut report = MemberReport::default();
    report.conditions = conditions::current(services);
    report.connected_peers = network.streaming_peers();
    report.voters = node.leader_requests.own_redundancy().as_ref().map_or_else(Vec::new, voters);
    report.is_shadow = node.local.shadow().is_some();
    report.has_open_peer_port = admission::has_open_peer_port(services);
    state.report = Some(report);
    state
}

/// Asks all other members at once. Takes at most `limit`.
pub(super) async fn of_others(services: &Services, limit: Duration) -> Vec<MemberConditions> {
    let (node, mut requests) = (&services.node, JoinSet::new());
    for member in services.reader.members().into_iter().filter(|it| it.id != node.local.member_id())
    {
        let network = node.membership.network().clone();
        requests.spawn(async move {
            let urls = u32::try_from(member.peer_urls.len()).unwrap_or(u32::MAX);
            let mut state = fetch(&network, &member.peer_urls, limit / urls.max(1)).await;
            if state.member.as_ref().is_some_and(|it| it.id != member.id) {
                state = failed("another member answers at its peer URL".to_owned());
            }
            state.member = Some(cluster::to_inspected(member));
            state
        });
    }
    requests.join_all().await
}

/// A failure is returned in the `error` field. `limit` is the timeout per URL.
pub(super) async fn fetch(network: &Network, urls: &[String], limit: Duration) -> MemberConditions {
    let mut error = NO_PEER_URL.to_owned();
    for url in urls.iter().filter_map(|url| Url::parse(url).ok()) {
        let client = client::Client { dialer: network.dialer(), url: &url, limit };
        match client.state(network.credential(&url)).await {
            Ok(state) => return state,
            Err(client::Error::Status { status: StatusCode::NOT_FOUND, .. }) => {
                return failed(format!("{ETCD_MEMBER} tells its state only to clients"));
            }
            Err(failure) => error = failure.to_string(),
        }
    }
    failed(error)
}

fn failed(error: String) -> MemberConditions {
    let mut state = MemberConditions::default();
    state.error = error;
    state
}

pub(super) fn without_report(state: MemberConditions) -> MemberState {
    let MemberConditions { member, status, error, round_trips, .. } = state;
    MemberState { member, status, error, round_trips }
}

pub(super) fn voters(redundancy: &Redundancy) -> Vec<VoterState> {
    let states = redundancy.voters.iter().map(|voter| {
        let mut state = VoterState::default();
        state.member = voter.id;
        state.answers = voter.progress != Progress::Missing;
        state.is_caught_up = voter.progress == Progress::CaughtUp;
        state.is_damaged = voter.is_damaged;
        state.is_needed = redundancy.needs(voter);
        state
    });
    states.collect()
}
