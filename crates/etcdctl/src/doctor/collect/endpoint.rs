//! Asks one endpoint for its status, member list, metrics and settings.

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use retcd_api::retcdpb::{MemberState, VoterState};
use retcd_client::{Client, Consistency, Error, RpcError};

use crate::connector::Connector;
use crate::diagnosis::{Denial, cause, known_list};
use crate::doctor::facts::{Missing, Observation, Observed};
use crate::doctor::settings::Settings;
use crate::metrics::Metrics;
use crate::{failure, http};

pub(super) struct Response {
    pub(super) seen: Observation,
    /// The member that has answered.
    pub(super) member_id: Option<u64>,
    /// All members as this one reaches them. Empty from etcd.
    pub(super) view: Vec<MemberState>,
    /// The voters as the leader sees them. Empty from etcd.
    pub(super) voter_states: Vec<VoterState>,
}

/// A client that does not wait for the endpoint to start.
pub(super) fn client(connector: &Connector, endpoint: &str) -> Observed<Client> {
    let client =
        connector.client_of(&[endpoint.to_owned()]).map_err(|error| missing(endpoint, &error))?;
    Ok(client.with_timeout(connector.command_timeout).with_reach_timeout(Duration::ZERO))
}

pub(super) fn missing(endpoint: &str, error: &Error) -> Missing {
    match Denial::of(error) {
        Some(Denial::NoPermission) => Missing::Permission,
        Some(Denial::NoLogin | Denial::BadToken | Denial::BadPassword) => Missing::Login,
        None if error.rpc() == Some(&RpcError::NotSupportedForLearner) => {
            Missing::because("learners do not serve this request")
        }
        None => Missing::Other(cause::at(endpoint, error)),
    }
}

pub(super) async fn ask(connector: &Connector, endpoint: &str) -> Response {
    let client = match client(connector, endpoint) {
        Ok(client) => client,
        Err(reason) => {
            let seen =
                Observation { endpoint: endpoint.to_owned(), ..Observation::missing(&reason) };
            return Response { seen, member_id: None, view: Vec::new(), voter_states: Vec::new() };
        }
    };
    let inspection = client.inspection();
    let (status, local_list, read, view, redundancy, metrics, vars) = tokio::join!(
        client.status(),
        known_list(&client),
        client.members(Consistency::Linearizable),
        inspection.members(),
        inspection.redundancy(),
        get(connector, endpoint, "/metrics"),
        get(connector, endpoint, "/debug/vars"),
    );
    let serves_reads = match &read {
        Ok(_) => Ok(true),
        Err(error) if failure::is_unanswered(error) => Ok(false),
        Err(error) => Err(missing(endpoint, error)),
    };
    let list = match read.or_else(|error| local_list.ok_or(error)) {
        Ok(list) if list.members.iter().all(|member| member.id != 0) => Ok(list.members),
        Ok(_) => Err(Missing::because("the endpoint is a gRPC proxy")),
        Err(error) => Err(missing(endpoint, &error)),
    };
    let mut seen = Observation {
        endpoint: endpoint.to_owned(),
        status: status.map_err(|error| missing(endpoint, &error)),
        list,
        serves_reads,
        clock_offset: metrics.as_ref().map_err(Clone::clone).and_then(|(_, offset)| offset.clone()),
        metrics: metrics.map(|(body, _)| Metrics::parse(&body)),
        settings: vars.and_then(|(body, _)| {
            settings(&body).ok_or_else(|| Missing::because("/debug/vars has no command line"))
        }),
    };
    let id_in_metrics = seen.metrics.as_ref().ok().and_then(|metrics| {
        u64::from_str_radix(metrics.active("etcd_server_id", "server_id").next()?, 16).ok()
    });
    let member_id = match &seen.status {
        Ok(status) => status.header.map(|header| header.member_id),
        Err(Missing::Login | Missing::Permission) => id_in_metrics,
        Err(Missing::Other(_)) => None,
    };
    if seen.metrics.is_ok() && id_in_metrics != member_id {
        let reason =
            Missing::because("a proxy or another member answers HTTP requests at its endpoint");
        (seen.metrics, seen.settings, seen.clock_offset) =
            (Err(reason.clone()), Err(reason.clone()), Err(reason));
    }
    Response {
        seen,
        member_id,
        view: view.unwrap_or_default().members,
        voter_states: redundancy.unwrap_or_default().voters,
    }
}

/// The body of a page, and the bounds of the server's clock offset.
async fn get(
    connector: &Connector,
    endpoint: &str,
    path: &str,
) -> Observed<(String, Observed<RangeInclusive<f64>>)> {
    let seconds = |time: SystemTime| {
        time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64()
    };
    let sent = seconds(SystemTime::now());
    let page = http::get(connector, endpoint, path, connector.command_timeout).await;
    let received = seconds(SystemTime::now());
    let page = page.map_err(|error| Missing::Other(format!("cannot read {path} ({error})")))?;
    // The server has read its clock between these two moments, and has rounded it down.
    let offset = page.date.map(seconds).map(|date| date - received..=date + 1.0 - sent);
    Ok((page.body, offset.ok_or_else(|| Missing::because("its responses have no Date header"))))
}

fn settings(vars: &str) -> Option<Settings> {
    let vars: serde_json::Value = serde_json::from_str(vars).ok()?;
    Some(Settings::parse(vars["cmdline"].as_array()?.iter().filter_map(|word| word.as_str())))
}
