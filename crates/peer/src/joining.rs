//! Requests of machines that join by themselves, and the answers of one that has no cluster yet. All bodies are JSON.

use std::convert::Infallible;
use std::time::Duration;

use http::{Request, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use retcd_config::UrlKind;
use retcd_http_server::http_response::error;
use retcd_net::listener::Listener;
use retcd_ports::connection_limit::AcceptFailures;
use retcd_ports::listeners::TlsMode;
use retcd_state_machine::cluster::Kind;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::requests::json_line;

/// `GET` → [`Applicant`]. A member answers 404.
pub(crate) const APPLICANT: &str = "/retcd/applicant";
/// `POST` [`Application`] → `Result<(), `[`Denial`]`>`
pub(crate) const ADMISSION: &str = "/retcd/admission";
/// `POST` [`PlaceRequest`] → [`Place`](retcd_state_machine::cluster::Place)
pub(crate) const PLACE: &str = "/retcd/place";

/// Connections at a time while a machine waits. More wait in the kernel.
const CONNECTIONS_MAX: usize = 64;

/// A machine that has no data and waits for a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applicant {
    /// Its first peer URL.
    pub url: String,
    pub kind: Kind,
    /// Random, so that it recognizes itself.
    pub process: String,
}

/// Asks whether a machine may join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Application {
    pub kind: Kind,
    pub token: Option<String>,
}

/// Why it may not.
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
    #[error("member {0:?} is etcd or an older release, and knows neither observers nor arbiters")]
    OtherProgram(String),
}

/// Asks the leader for the place of a newcomer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlaceRequest {
    pub newcomer: u64,
    /// The member whose place it has been given before.
    pub chosen: Option<u64>,
}

/// Answers every caller that this host is no member yet, and that it is this applicant, until the future is dropped. A
/// connection may last for `limit`.
pub async fn answer_as(
    applicant: Option<Applicant>,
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
        let (applicant, tls_mode) = (applicant.clone(), tls_mode.clone());
        connections.spawn(tokio::time::timeout(limit, async move {
            let remote = socket.remote_addr();
            let stream = tls_mode.accept(socket.into_stream().ok()?, remote, UrlKind::Peer).await?;
            let service = service_fn(|request: Request<Incoming>| {
                let answer = match (request.uri().path(), &applicant) {
                    (APPLICANT, Some(applicant)) => json_line(applicant),
                    _ => error(StatusCode::SERVICE_UNAVAILABLE, "this machine is no member yet"),
                };
                std::future::ready(Ok::<_, Infallible>(answer.map(Full::new)))
            });
            let mut builder = hyper::server::conn::http1::Builder::new();
            builder.keep_alive(false).serve_connection(TokioIo::new(stream), service).await.ok()
        }));
    }
}
