//! Requests of hosts that use `--join`, and the responses of a host that has no cluster yet. All bodies are JSON.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, Request, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use retcd_config::UrlKind;
use retcd_http_server::http_response::error;
use retcd_net::Url;
use retcd_net::listener::Listener;
use retcd_net::url::split_host_port;
use retcd_ports::connection_limit::AcceptFailures;
use retcd_ports::listeners::TlsMode;
use retcd_routes::PeerRoute;
use retcd_state_machine::cluster::MemberKind;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::requests::json_line;
use super::wire::headers::{self, CLUSTER_ID};

/// Maximum number of concurrent connections while a host waits. Further connections stay in the listen backlog.
const CONNECTIONS_MAX: usize = 64;
/// Maximum number of callers' peer URLs that a waiting host records. Further URLs are ignored.
const CALLER_URLS_MAX: usize = 32;

/// A host that has no data and waits for a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applicant {
    /// Its first peer URL.
    pub url: String,
    /// Its other peer URLs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_urls: Vec<String>,
    pub kind: MemberKind,
    /// A random ID by which the process recognizes its own responses.
    pub process: String,
    /// The host's evidence that a cluster already exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign_of_cluster: Option<String>,
}

impl Applicant {
    pub fn urls(&self) -> impl Iterator<Item = Url> {
        [&self.url].into_iter().chain(&self.other_urls).filter_map(|url| Url::parse(url).ok())
    }
}

/// The state of a host that waits for a cluster: its [`Applicant`] response, and the URLs of members that contacted it. Clones share it.
#[derive(Debug, Clone)]
pub struct WaitingHost(Arc<Mutex<Observed>>);

#[derive(Debug)]
struct Observed {
    applicant: Applicant,
    caller_urls: BTreeSet<String>,
}

impl WaitingHost {
    pub fn new(applicant: Applicant) -> Self {
        WaitingHost(Arc::new(Mutex::new(Observed { applicant, caller_urls: BTreeSet::new() })))
    }

    pub fn applicant(&self) -> Applicant {
        self.0.lock().applicant.clone()
    }

    /// Records evidence of an existing cluster, unless some is already recorded.
    pub fn note_sign(&self, sign: String) {
        self.0.lock().applicant.sign_of_cluster.get_or_insert(sign);
    }

    /// The advertised peer URLs of the members that have contacted this host.
    pub fn caller_urls(&self) -> BTreeSet<String> {
        self.0.lock().caller_urls.clone()
    }

    /// Records a request from a member as evidence of a cluster. Only members send a cluster ID; other waiting hosts do not.
    fn note_request(&self, headers: &HeaderMap) {
        let cluster = headers::text(headers, &CLUSTER_ID).and_then(headers::parse_id);
        let (Some(cluster), Some((member, urls))) = (cluster, headers::sender(headers)) else {
            return;
        };
        let mut observed = self.0.lock();
        // A member that has dialed another name looks for a former owner of this host's address.
        let dialed = headers::text(headers, &http::header::HOST).and_then(split_host_port);
        let is_own = |(host, _)| observed.applicant.urls().any(|own| own.may_have_host(host));
        if dialed.is_none_or(is_own) {
            observed.applicant.sign_of_cluster =
                Some(format!("member {member:x} of cluster {cluster:x} has called it"));
        }
        let free = CALLER_URLS_MAX.saturating_sub(observed.caller_urls.len());
        observed.caller_urls.extend(urls.into_iter().take(free));
    }
}

/// Asks whether a host may join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    pub kind: MemberKind,
    pub token: Option<String>,
    /// The name and the URLs are only for the audit log.
    pub name: String,
    pub peer_urls: Vec<String>,
}

/// Why a host may not join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Denial {
    #[error(
        "the cluster has authentication and asks its peers for no certificates: pass what `etcdctl member token` prints as --join-token"
    )]
    NeedsToken,
    #[error(
        "the token has expired, or the member that made it has stopped since: get another one from `etcdctl member token`"
    )]
    InvalidToken,
    #[error(
        "member {0:?} is etcd or an older release, and knows neither observers nor arbiters; or it has --hold-cluster-version"
    )]
    OtherProgram(String),
}

/// Serves the peer port of a host that is not a member yet, until the future is dropped. `/retcd/applicant` is answered from
/// `host`, if given; all other requests get 503. Each connection is closed after `limit` at the latest.
pub async fn serve_as(
    host: Option<WaitingHost>,
    listener: Listener,
    tls_mode: TlsMode,
    limit: Duration,
) {
    let mut connections = JoinSet::new();
    let mut failures = AcceptFailures::default();
    loop {
        while connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
        let socket = match listener.accept().await {
            Ok(socket) => socket,
            Err(error) => {
                failures.pause(&error, listener.url()).await;
                continue;
            }
        };
        let (host, tls_mode) = (host.clone(), tls_mode.clone());
        connections.spawn(tokio::time::timeout(limit, async move {
            let remote = socket.remote_addr();
            let stream = tls_mode.accept(socket.into_stream().ok()?, remote, UrlKind::Peer).await?;
            let service = service_fn(|request: Request<Incoming>| {
                if let Some(host) = &host {
                    host.note_request(request.headers());
                }
                let answer = match (PeerRoute::from_path(request.uri().path()), &host) {
                    (Some(PeerRoute::Applicant), Some(host)) => json_line(&host.applicant()),
                    _ => error(StatusCode::SERVICE_UNAVAILABLE, "this machine is no member yet"),
                };
                std::future::ready(Ok::<_, Infallible>(answer.map(Full::new)))
            });
            let mut builder = hyper::server::conn::http1::Builder::new();
            builder.keep_alive(false).serve_connection(TokioIo::new(stream), service).await.ok()
        }));
    }
}
