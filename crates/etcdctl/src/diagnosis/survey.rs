//! Asks the members what they know without a majority: the member list, their status, and whom they reach.
//!
//! All given endpoints are asked at once, and the first list counts. Then every member on it is asked. Nothing waits for a
//! member to start: a refused connection is an answer here.

use std::time::Duration;

use retcd_api::etcdserverpb::{MemberListResponse, StatusResponse};
use retcd_api::retcdpb::{MemberState, VoterState};
use retcd_client::{Client, Consistency, Error, RpcError};
use tokio::task::JoinSet;

use super::{Denial, cause};
use crate::connector::Connector;

/// A member that is well gets this long, however short the timeouts of the command are.
const TIME_LIMIT_MIN: Duration = Duration::from_secs(1);

/// What the members have said.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// As one member knows it, which the header names. `None` if no endpoint has told it.
    pub(crate) list: Option<MemberListResponse>,
    /// With a list, of one given endpoint and of the members' client URLs. Otherwise of all given endpoints.
    pub(crate) probes: Vec<Probe>,
    /// As the leader sees them. Empty until [`ask_leader`](Survey::ask_leader), and if no leader can tell.
    pub(crate) voter_states: Vec<VoterState>,
}

/// What one endpoint has said.
#[derive(Debug)]
pub(crate) struct Probe {
    pub(crate) endpoint: String,
    pub(crate) outcome: Outcome,
    /// All members, as this one reaches them by their peer URLs. Empty from a member of etcd.
    pub(crate) view: Vec<MemberState>,
}

#[derive(Debug)]
pub(crate) enum Outcome {
    Status(Box<StatusResponse>),
    /// It answers, but tells its status only after a login.
    Denied {
        has_leader: bool,
    },
    /// It does not answer, for this cause.
    Silent(String),
}

impl Outcome {
    pub(crate) fn of(endpoint: &str, status: Result<StatusResponse, Error>) -> Self {
        match status {
            Ok(status) => Outcome::Status(Box::new(status)),
            Err(error) if Denial::of(&error).is_some() => Outcome::Denied { has_leader: true },
            Err(error) => Outcome::Silent(cause::at(endpoint, &error)),
        }
    }
}

impl Survey {
    pub(crate) async fn take(connector: &Connector) -> Self {
        let mut survey = Self::of_given_endpoints(connector).await;
        let mut probes = JoinSet::new();
        let members = survey.list.iter().flat_map(|list| &list.members);
        let urls = members.flat_map(|member| &member.client_ur_ls);
        for url in urls.filter(|url| connector.may_call(url)) {
            probes.spawn(probe(connector.clone(), url.clone()));
        }
        survey.probes.extend(probes.join_all().await.into_iter().map(|(probe, _)| probe));
        survey
    }

    /// Adds which voters are caught up, and which the cluster depends on.
    pub(crate) async fn ask_leader(&mut self, client: &Client) {
        self.voter_states = client.inspection().redundancy().await.unwrap_or_default().voters;
    }

    async fn of_given_endpoints(connector: &Connector) -> Self {
        let mut asked = JoinSet::new();
        for (position, endpoint) in connector.config.endpoints.iter().enumerate() {
            let probed = probe(connector.clone(), endpoint.clone());
            asked.spawn(async move { (position, probed.await) });
        }
        let mut probes = Vec::new();
        while let Some(Ok((position, (probe, list)))) = asked.join_next().await {
            if list.is_some() {
                return Survey { list, probes: vec![probe], voter_states: Vec::new() };
            }
            probes.push((position, probe));
        }
        probes.sort_by_key(|(position, _)| *position);
        Survey { probes: probes.into_iter().map(|(_, probe)| probe).collect(), ..Survey::default() }
    }
}

/// Whether an endpoint, which may lack the scheme, is this URL.
pub(crate) fn is_same(url: &str, endpoint: &str) -> bool {
    url == endpoint || url.split_once("://").is_some_and(|(_, address)| address == endpoint)
}

/// How long a member may take for an answer.
pub(crate) fn time_limit(connector: &Connector) -> Duration {
    connector.config.dial_timeout.min(connector.command_timeout).max(TIME_LIMIT_MIN)
}

async fn probe(connector: Connector, endpoint: String) -> (Probe, Option<MemberListResponse>) {
    let limit = time_limit(&connector);
    let (outcome, list, view) = match connector.client_of(std::slice::from_ref(&endpoint)) {
        Ok(client) => {
            let client = client.with_timeout(limit).with_reach_timeout(Duration::ZERO);
            ask(&client, &endpoint, limit).await
        }
        Err(error) => (Outcome::of(&endpoint, Err(error)), None, Vec::new()),
    };
    (Probe { endpoint, outcome, view }, list)
}

async fn ask(
    client: &Client,
    endpoint: &str,
    limit: Duration,
) -> (Outcome, Option<MemberListResponse>, Vec<MemberState>) {
    let inspection = client.inspection();
    let (status, list, view) =
        tokio::join!(client.status(), known_list(client), inspection.members());
    let outcome = match Outcome::of(endpoint, status) {
        // This needs no login.
        Outcome::Denied { .. } => Outcome::Denied {
            has_leader: tokio::time::timeout(limit, client.leader_lost()).await.is_err(),
        },
        outcome => outcome,
    };
    (outcome, list, view.unwrap_or_default().members)
}

/// The member list as the endpoint of this client knows it.
pub(crate) async fn known_list(client: &Client) -> Option<MemberListResponse> {
    let list = match client.members(Consistency::Serializable).await {
        Err(Error::Rpc(RpcError::NotSupportedForLearner)) => {
            let view = client.inspection().members().await.ok()?;
            let members = view.members.into_iter().filter_map(|state| state.member).collect();
            MemberListResponse { header: view.header, members }
        }
        list => list.ok()?,
    };
    // A gRPC proxy may list proxies instead, which have no IDs.
    Some(list).filter(|list| list.members.iter().all(|member| member.id != 0))
}
