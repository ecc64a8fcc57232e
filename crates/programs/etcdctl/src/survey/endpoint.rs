//! Asks one endpoint for its status, member list, conditions, metrics and settings.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use retcd_api::etcdserverpb::{MemberListResponse, StatusResponse};
use retcd_api::retcdpb::{ConditionsRequest, ConditionsResponse};
use retcd_client::{Client, Consistency, Error, RpcError};
use retcd_health::facts::{Missing, Observation, Observed};
use retcd_health::metrics::Metrics;
use retcd_health::shadow_name::decode_list;
use retcd_health::{Response, Settings};

use super::etcd_status;
use super::link::Link;
use crate::connector::Connector;
use crate::diagnosis::{Denial, cause};
use crate::failure::is_unimplemented;
use crate::{failure, http};

/// How long a member waits for its peers at most. That covers a TLS handshake around the world.
const PEER_TIMEOUT_MAX_MS: u32 = 3000;
/// A learner names the other members only with their states, which its list does not need.
const LIST_PEER_TIMEOUT_MS: u32 = 500;
/// A member without a leader says so at once, on a connection that is already open.
const LEADER_PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// What an endpoint is asked beyond the least that a verdict needs.
#[derive(Debug, Clone, Copy)]
#[allow(clippy::struct_excessive_bools, reason = "the questions are independent")]
pub(crate) struct Questions {
    pub(crate) timeout: Duration,
    /// The states of the other members, for which it connects to each of them.
    pub(crate) peers: bool,
    /// Without these, only members that report no conditions are asked for metrics and settings.
    pub(crate) metrics: bool,
    pub(crate) settings: bool,
    /// Whether a status that etcd refuses to this user is [put together](etcd_status).
    pub(crate) status_without_root: bool,
}

pub(crate) struct Reply {
    pub(crate) response: Response,
    pub(crate) link: Arc<Link>,
    /// With the error as the client has returned it.
    pub(crate) status: Result<StatusResponse, Error>,
}

impl Reply {
    pub(crate) fn endpoint(&self) -> &str {
        &self.response.seen.endpoint
    }

    /// Asks the member for the states of the others.
    pub(super) async fn add_peers(&mut self, questions: Questions) {
        if let Ok(client) = self.link.quick_client()
            && let Ok(view) = view(&client, Questions { peers: true, ..questions }).await
        {
            self.response.view = Ok(view);
        }
    }
}

/// A client that does not wait for the endpoint to start.
pub(crate) fn client(
    connector: &Connector,
    endpoint: &str,
    timeout: Duration,
) -> Result<Client, Error> {
    let client = connector.client_of(&[endpoint.to_owned()])?;
    Ok(client.with_timeout(timeout).with_reach_timeout(Duration::ZERO))
}

pub(crate) fn missing(endpoint: &str, error: &Error) -> Missing {
    match Denial::of(error) {
        Some(Denial::NoPermission) => Missing::Permission,
        Some(Denial::NoLogin | Denial::BadToken | Denial::BadPassword) => Missing::Login,
        None if error.rpc() == Some(&RpcError::NotSupportedForLearner) => {
            Missing::because("learners do not serve this request")
        }
        None => Missing::Other(cause::at(endpoint, error)),
    }
}

/// `on_list` gets the member list as soon as it is known.
pub(super) async fn ask(
    link: Arc<Link>,
    questions: Questions,
    on_list: impl Fn(MemberListResponse),
) -> Reply {
    let client = match link.quick_client() {
        Ok(client) => client,
        Err(error) => {
            let response = Response::missing(&link.endpoint, &missing(&link.endpoint, &error));
            return Reply { response, link, status: Err(error) };
        }
    };
    let reply = ask_once(&link, &client, questions, &on_list).await;
    // A member that has left the cluster waits for the entry that created a simple token.
    if questions.settings
        && reply.status.as_ref().is_err_and(failure::is_unanswered)
        && client.has_connected()
        && let Some((name, password)) = &link.connector.login
    {
        let client = client.with_credentials(name, password);
        if client.log_in_now().await.is_ok() {
            return ask_once(&link, &client, questions, &on_list).await;
        }
    }
    reply
}

async fn ask_once(
    link: &Arc<Link>,
    client: &Client,
    questions: Questions,
    on_list: &impl Fn(MemberListResponse),
) -> Reply {
    let (connector, endpoint) = (&link.connector, link.endpoint.as_str());
    let lack = |error: Error| missing(endpoint, &error);
    let page = |path, is_wanted: bool| async move {
        if !is_wanted {
            return Err(Missing::because("only doctor checks this"));
        }
        get(connector, endpoint, path, questions.timeout).await
    };
    let status_and_read = async {
        let status = client.status().await;
        let read = match &status {
            Ok(status) if status.leader == 0 => Err(Error::Rpc(RpcError::NoLeader)),
            Err(error) if Denial::of(error).is_none() => Err(error.clone()),
            _ => client.members(Consistency::Linearizable).await.map(decode_list),
        };
        (status, read)
    };
    let view_and_pages = async {
        let pages = async |metrics, vars| {
            tokio::join!(page("/metrics", metrics), page("/debug/vars", vars))
        };
        let (view, (metrics, vars)) =
            tokio::join!(view(client, questions), pages(questions.metrics, questions.settings));
        let is_needed =
            view.as_ref().map_or_else(|it| it.rpc().is_some(), |it| it.members.is_empty());
        let late = pages(is_needed && !questions.metrics, is_needed && !questions.settings).await;
        (
            view,
            if questions.metrics { metrics } else { late.0 },
            if questions.settings { vars } else { late.1 },
        )
    };
    let ((mut status, read), local_list, (view, metrics, vars)) = tokio::join!(
        status_and_read,
        async { known_list(client).await.inspect(|list| on_list(list.clone())) },
        view_and_pages,
    );
    let serves_reads = match &read {
        Ok(_) => Ok(true),
        Err(error) if failure::is_unanswered(error) => Ok(false),
        Err(error) => Err(missing(endpoint, error)),
    };
    let list = match read.or_else(|error| local_list.ok_or(error)) {
        Ok(list) if is_of_proxies(&list) => Err(Missing::because("the endpoint is a gRPC proxy")),
        list => list.map_err(lack),
    };
    let mut seen = Observation {
        endpoint: endpoint.to_owned(),
        status: status.clone().map_err(lack).and_then(|status| of_member(endpoint, status)),
        list,
        has_leader: None,
        serves_reads,
        clock_offset: metrics.as_ref().map_err(Clone::clone).and_then(|(_, offset)| offset.clone()),
        metrics: metrics.map(|(body, _)| Metrics::parse(&body)),
        settings: vars.and_then(|(body, _)| {
            settings(&body).ok_or_else(|| Missing::because("/debug/vars has no command line"))
        }),
    };
    let member_id = identify(&mut seen);
    if questions.status_without_root
        && seen.status == Err(Missing::Permission)
        && let (Ok(metrics), Ok(list)) = (&seen.metrics, &seen.list)
        && let Some(found) =
            link.status_without_root(etcd_status::of_metrics(metrics), list.header).await
    {
        (seen.status, status) = (Ok(found.clone()), Ok(found));
    }
    if matches!(seen.status, Err(Missing::Login | Missing::Permission)) {
        seen.has_leader = has_leader(client, &seen).await;
    }
    Reply {
        response: Response { seen, member_id, view: view.map_err(lack) },
        link: link.clone(),
        status,
    }
}

/// A host that waits to join a cluster answers without IDs.
fn of_member(endpoint: &str, status: StatusResponse) -> Observed<StatusResponse> {
    if status.header.is_some_and(|header| header.member_id != 0) {
        return Ok(status);
    }
    Err(Missing::Other(format!("{endpoint} is not a member yet ({})", status.errors.join("; "))))
}

/// Returns the ID of the member that has answered, and drops HTTP responses that are not its own.
fn identify(seen: &mut Observation) -> Option<u64> {
    let id_in_metrics = seen.metrics.as_ref().ok().and_then(etcd_status::member_id);
    let id_in_list = seen.list.as_ref().ok().and_then(|list| Some(list.header?.member_id));
    let member_id = match &seen.status {
        Ok(status) => status.header.map(|header| header.member_id),
        Err(Missing::Login | Missing::Permission) => id_in_list.or(id_in_metrics),
        Err(Missing::Other(_)) => None,
    };
    if seen.metrics.is_ok() && id_in_metrics != member_id {
        let reason =
            Missing::because("a proxy or another member answers HTTP requests at its endpoint");
        (seen.metrics, seen.settings, seen.clock_offset) =
            (Err(reason.clone()), Err(reason.clone()), Err(reason));
    }
    member_id
}

/// Needs no login.
async fn has_leader(client: &Client, seen: &Observation) -> Option<bool> {
    if let Ok(metrics) = &seen.metrics {
        return Some(metrics.integer("etcd_server_has_leader")? == 1);
    }
    tokio::time::timeout(LEADER_PROBE_TIMEOUT, client.leader_lost()).await.ok().map(|()| false)
}

/// Empty for etcd.
async fn view(client: &Client, questions: Questions) -> Result<ConditionsResponse, Error> {
    let timeout_ms = u32::try_from(questions.timeout.as_millis() * 3 / 4).unwrap_or(u32::MAX);
    let peer_timeout_ms = if questions.peers { timeout_ms.min(PEER_TIMEOUT_MAX_MS) } else { 0 };
    match client.inspection().conditions(ConditionsRequest { peer_timeout_ms }).await {
        Err(error) if is_unimplemented(&error) => Ok(ConditionsResponse::default()),
        view => view,
    }
}

/// The member list as the endpoint of this client knows it, with the client URLs of shadows.
pub(crate) async fn known_list(client: &Client) -> Option<MemberListResponse> {
    let list = match client.members(Consistency::Serializable).await {
        Err(Error::Rpc(RpcError::NotSupportedForLearner)) => {
            let request = ConditionsRequest { peer_timeout_ms: LIST_PEER_TIMEOUT_MS };
            let view = client.inspection().conditions(request).await.ok()?;
            let mut members: Vec<_> = view.members.into_iter().filter_map(|it| it.member).collect();
            // A member that has just joined reports itself before it is in its own list.
            members.retain(|member| !member.peer_ur_ls.is_empty());
            members.sort_by_key(|member| member.id);
            MemberListResponse { header: view.header, members }
        }
        list => list.ok()?,
    };
    Some(decode_list(list)).filter(|list| !is_of_proxies(list))
}

/// A gRPC proxy may list proxies, which have no IDs.
fn is_of_proxies(list: &MemberListResponse) -> bool {
    list.members.iter().any(|member| member.id == 0)
}

/// The body of a page, and the bounds of the server's clock offset.
async fn get(
    connector: &Connector,
    endpoint: &str,
    path: &str,
    timeout: Duration,
) -> Observed<(String, Observed<RangeInclusive<f64>>)> {
    let seconds = |time: SystemTime| {
        time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64()
    };
    let sent = seconds(SystemTime::now());
    let page = http::get(connector, endpoint, path, timeout).await;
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
