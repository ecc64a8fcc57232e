//! The state of this member, and those of the others, which it asks at their peer URLs.

use std::time::Duration;

use retcd_api::etcdserverpb as pb;
use retcd_api::retcdpb::{MemberConditions, MemberReport, RoundTrip, VoterState};
use retcd_load::ETCD_MEMBER;
use retcd_replica::redundancy::{Progress, Redundancy};
use tokio::task::JoinSet;

use super::{Health, conditions, status};
use crate::membership::{admission, listing};

/// May be called on the background runtime.
pub(crate) async fn own(health: &Health) -> MemberConditions {
    let (node, network) = (&health.node, health.node.membership.network());
    let mut state = MemberConditions::default();
    // A member that has just joined does not yet find itself in the list.
    let id = node.local.member_id();
    let unlisted = || pb::Member { id, name: health.config.name.clone(), ..Default::default() };
    state.member = Some(health.reader.member(id).map_or_else(unlisted, listing::to_inspected));
    state.status = Some(status::own(health).await);
    for (member, took) in network.round_trips() {
        state.round_trips.push(RoundTrip { member, seconds: took.as_secs_f64() });
    }
    let report = MemberReport {
        conditions: conditions::current(health),
        connected_peers: network.streaming_peers(),
        voters: node.leader_requests.own_redundancy().as_ref().map_or_else(Vec::new, voters),
        is_shadow: node.local.is_shadow(),
        has_open_peer_port: admission::has_open_peer_port(&health.calls),
    };
    state.report = Some(report);
    state
}

/// Asks all other members at once. Takes at most `limit`. A failure is in the field `error`.
pub(crate) async fn of_others(health: &Health, limit: Duration) -> Vec<MemberConditions> {
    let (node, mut requests) = (&health.node, JoinSet::new());
    for member in health.reader.members().into_iter().filter(|it| it.id != node.local.member_id()) {
        let membership = node.membership.clone();
        requests.spawn(async move {
            let mut state = match membership.state_of(&member, limit).await {
                Ok(Some(state)) => state,
                Ok(None) => failed(ETCD_MEMBER.to_owned()),
                Err(error) => failed(error.to_string()),
            };
            state.member = Some(listing::to_inspected(member));
            state
        });
    }
    requests.join_all().await
}

pub(super) fn failed(error: String) -> MemberConditions {
    MemberConditions { error, ..Default::default() }
}

fn voters(redundancy: &Redundancy) -> Vec<VoterState> {
    let states = redundancy.voters.iter().map(|voter| VoterState {
        member: voter.id,
        answers: voter.progress != Progress::Missing,
        is_caught_up: voter.progress == Progress::CaughtUp,
        is_damaged: voter.is_damaged,
        is_needed: redundancy.needs(voter),
    });
    states.collect()
}
