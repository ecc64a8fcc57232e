//! Client and server for the retcd-only requests of [`wire::own`](super::wire::own).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::{Response, StatusCode};
use hyper::body::Incoming;
use retcd_api::error::{Code, RpcError};
use retcd_http_server::http_response::{error, not_found, respond};
use retcd_net::http_connection as connection;
use retcd_net::url::Url;
use retcd_routes::PeerRoute;
use retcd_state_machine::watch::Topic;
use tokio::time::timeout;

use super::callbacks::Follower;
use super::connection_pool::{ConnectionPool, Purpose};
use super::pipeline::{self, PROTOBUF};
use super::shared::Shared;
use super::wire::{headers, own};
use super::{body, credentials, database_fetch};

/// Maximum size of a request body. The largest request has a snapshot message that lists all members.
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// Maximum bytes of a database file in one response.
pub(crate) const PIECE_BYTES: u32 = 1 << 20;

/// Sends requests to one member over persistent connections.
#[derive(Default)]
pub(crate) struct Caller(pub(crate) Arc<ConnectionPool>);

impl Caller {
    /// Sends a request, and retries if the reused connection fails. So the request may arrive twice.
    pub(crate) async fn call(
        &self,
        shared: &Shared,
        (url, route): (&Url, PeerRoute),
        request: &impl prost::Message,
        limit: Duration,
    ) -> Result<Response<Bytes>, connection::Error> {
        let body = Bytes::from(request.encode_to_vec());
        let exchange = async {
            loop {
                let (slot, kept) = self.0.take(Purpose::OwnRequests, url);
                let is_kept = kept.is_some();
                let mut connection = match kept {
                    Some(connection) => connection,
                    None => pipeline::dial(shared, url, limit).await?,
                };
                let body = connection::full_body(body.clone());
                let mut request = pipeline::post_request(shared, route.path(), PROTOBUF, body);
                request.headers_mut().extend([credentials::for_url(shared, url).header()]);
                match connection.call(request).await {
                    // The peer may have closed the idle connection; retry.
                    Err(_) if is_kept => {}
                    Err(error) => return Err(error),
                    Ok(answer) => {
                        slot.keep(connection);
                        return Ok(answer);
                    }
                }
            }
        };
        timeout(limit, exchange).await.unwrap_or(Err(connection::Error::Timeout(limit)))
    }
}

/// Decodes the body of a 200 response. Any other status is an error.
pub(crate) fn decoded<M: prost::Message + Default>(answer: &Response<Bytes>) -> Result<M, String> {
    M::decode(successful(answer)?).map_err(|error| error.to_string())
}

/// Returns the body of a 200 response, or else the status and text as an error.
pub(crate) fn successful(answer: &Response<Bytes>) -> Result<Bytes, String> {
    if answer.status() == StatusCode::OK {
        return Ok(answer.body().clone());
    }
    let text: String =
        String::from_utf8_lossy(answer.body()).trim_end().chars().take(300).collect();
    Err(format!("{}: {text}", answer.status()))
}

/// Answers a request whose headers name this cluster.
pub(crate) async fn answer(
    shared: &Arc<Shared>,
    route: PeerRoute,
    head: &Parts,
    body: Incoming,
    remote: &str,
) -> Response<Bytes> {
    let sender = headers::sender(&head.headers).map_or(0, |(id, _)| id);
    if shared.inbox().is_removed(sender) {
        return error(StatusCode::GONE, "removed member");
    }
    let answer = match body::read(body, REQUEST_BYTES_MAX).await {
        Ok(body) => serve(shared, route, head, sender, body, remote)
            .await
            .map_err(|reason| reason.to_string()),
        Err(reason) => Err(reason.to_string()),
    };
    answer.unwrap_or_else(|reason| error(StatusCode::BAD_REQUEST, &reason))
}

async fn serve(
    shared: &Arc<Shared>,
    route: PeerRoute,
    head: &Parts,
    sender: u64,
    body: Bytes,
    remote: &str,
) -> Result<Response<Bytes>, prost::DecodeError> {
    use prost::Message as _;
    if route == PeerRoute::ReadNotices {
        let own::Reads { topics, revisions } = own::Reads::decode(body)?;
        let reads: Vec<_> = topics.into_iter().map(Topic).zip(revisions).collect();
        let topics = shared.callbacks().requests.note_reads(&reads);
        return Ok(encoded(&own::Topics { topics: topics.iter().map(|topic| topic.0).collect() }));
    }
    let callbacks = shared.callbacks();
    if route == PeerRoute::RenewLeases {
        let own::Renewals { term, leases } = own::Renewals::decode(body)?;
        let secs = callbacks.requests.renew_leases(leases, Follower { id: sender, term }).await;
        return Ok(encoded(&own::Ttls { secs }));
    }
    let Some(files) = &callbacks.database_files else { return Ok(not_found()) };
    let refused = |reason: std::io::Error| error(StatusCode::CONFLICT, &reason.to_string());
    Ok(match route {
        PeerRoute::DatabaseOffer => {
            database_fetch::answer(shared, &head.headers, own::Offer::decode(body)?).await
        }
        PeerRoute::DatabaseOpen => {
            let open = own::Open::decode(body)?;
            let member = open.message.to;
            let audit = |error: Option<RpcError>| {
                callbacks.requests.audit_database_open(member, remote, error.as_ref());
            };
            if let Some(refusal) =
                credentials::refuse(shared, route, &head.headers, &open.message.context)
            {
                audit(Some(RpcError::PermissionDenied));
                return Ok(refusal);
            }
            let opened = if !open.as_records {
                files.open(open).await
            } else if let Some(pass) = credentials::pass_with_secret(shared, &open.message.context)
            {
                pass.open(shared, open.message).await
            } else {
                Err(std::io::Error::other("no record stream was offered"))
            };
            audit(opened.as_ref().err().map(|it| RpcError::other(Code::Aborted, it.to_string())));
            opened.map_or_else(refused, |opened| encoded(&opened))
        }
        PeerRoute::DatabaseRead => {
            let own::Read { id, offset, len } = own::Read::decode(body)?;
            let piece = match credentials::find_pass(shared, |pass| pass.id == id) {
                Some(pass) => pass.read(offset).await,
                None => files.read(id, offset, len.min(PIECE_BYTES) as usize).await,
            };
            if let (Ok(piece), Some(peer)) = (&piece, shared.member(sender)) {
                peer.metrics.sent_bytes.add(piece.len() as u64);
            }
            piece.map_or_else(refused, |piece| {
                respond(StatusCode::OK, "application/octet-stream", piece)
            })
        }
        PeerRoute::DatabaseClose => {
            files.close(own::Close::decode(body)?.id);
            encoded(&())
        }
        _ => not_found(),
    })
}

pub(crate) fn encoded(message: &impl prost::Message) -> Response<Bytes> {
    respond(StatusCode::OK, "application/protobuf", message.encode_to_vec())
}
