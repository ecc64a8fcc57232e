//! The pipeline: sends each Raft message in its own POST while no stream is open, for example the first votes after startup, or
//! responses to a member that is not known yet.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use prost::Message as _;
use retcd_net::http_connection::{self as connection, Connection, RequestBody};
use retcd_net::url::Url;
use tokio::time::timeout;

use super::connection_pool::Purpose;
use super::shared::{Peer, Shared};
use super::wire::headers::{Mismatch, REMOVED_MEMBER, Removed};
use super::{histories, screening};

/// The number of concurrent POSTs per peer.
pub(crate) const WORKERS: usize = 4;

/// Why a message did not arrive.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Request(#[from] connection::Error),
    #[error(transparent)]
    Removed(#[from] Removed),
    #[error("{0}")]
    Mismatch(Mismatch),
    #[error("this member does not lead any more")]
    Deposed,
    #[error("unexpected http status {status} while posting to {url:?}: {text}")]
    Status { status: StatusCode, url: String, text: String },
}

/// Sends the pipeline's messages until the peer is removed or the transport stops.
pub(crate) async fn run_worker(shared: Arc<Shared>, peer: Arc<Peer>) {
    loop {
        let Some(message) = peer.outbox.pop_for_pipeline() else {
            peer.outbox.pipeline_ready.notified().await;
            continue;
        };
        let is_own = message.from == shared.identity.member;
        let body: Bytes = message.encode_to_vec().into();
        let bytes = body.len() as u64;
        match post(&shared, &peer, body, is_own).await {
            Ok(()) => {
                peer.status.activate();
                peer.metrics.sent_bytes.add(bytes);
            }
            Err(error) => {
                peer.note_send_failure("pipeline", "write", &error);
                peer.metrics.send_failures.increment();
                // Each report makes Raft send all unacknowledged entries again, and the copies can
                // overflow a stream that has opened since. On a stream, Raft finds the gap itself.
                if !peer.has_stream_to() {
                    shared.note_loss(&peer);
                }
                if matches!(error, Error::Removed(_)) {
                    shared.inbox().local_removed();
                }
            }
        }
    }
}

async fn post(shared: &Shared, peer: &Peer, body: Bytes, is_own: bool) -> Result<(), Error> {
    let (url, settings) = (peer.urls.pick(), &shared.settings);
    let exchange = async {
        loop {
            let (slot, kept) = peer.pool.take(Purpose::Pipeline, &url);
            let is_kept = kept.is_some();
            let mut connection = match kept {
                Some(connection) => connection,
                None => dial(shared, &url, settings.write_timeout).await?,
            };
            let body = connection::full_body(body.clone());
            let mut request = post_request(shared, "/raft", PROTOBUF, body);
            screening::add_header(shared, peer.id, request.headers_mut());
            match connection.call(request).await {
                // The peer had closed an idle connection, so a new one may work. A request that may
                // have arrived is never sent again: a proposal must not be made twice.
                Err(error) if is_kept && error.is_unsent() => {}
                answer => {
                    check_answer(&url, &answer?, is_own)?;
                    slot.keep(connection);
                    return Ok(());
                }
            }
        }
    };
    // A message that is not acknowledged in this time counts as lost.
    let limit = settings.read_timeout;
    let result = timeout(limit, exchange).await;
    let result = result.unwrap_or(Err(connection::Error::Timeout(limit).into()));
    result.inspect_err(|_| peer.urls.avoid(&url))
}

pub(crate) const PROTOBUF: HeaderValue = HeaderValue::from_static("application/protobuf");

pub(crate) async fn dial(
    shared: &Shared,
    url: &Url,
    stall: Duration,
) -> Result<Connection, connection::Error> {
    let limit = shared.settings.dial_timeout;
    let opened = timeout(limit, Connection::open(&shared.settings.dialer, url, stall)).await;
    let opened = opened.map_err(|_| connection::Error::Timeout(limit))?;
    opened.map_err(|source| connection::Error::Dial { url: url.to_string(), source })
}

/// Builds a POST with this member's identity headers.
pub(crate) fn post_request(
    shared: &Shared,
    path: &'static str,
    content_type: HeaderValue,
    body: RequestBody,
) -> Request<RequestBody> {
    let mut headers: HeaderMap = shared.identity.headers();
    histories::add_header(shared, &mut headers);
    headers.insert(CONTENT_TYPE, content_type);
    let mut request = Request::new(body);
    *request.method_mut() = Method::POST;
    *request.uri_mut() = http::Uri::from_static(path);
    *request.headers_mut() = headers;
    request
}

/// Checks that a peer has accepted a message. A "removed member" refusal refers to the original sender, so it means that this
/// member was removed only if the message is its own (`is_own`) and not a forwarded one.
pub(crate) fn check_answer(url: &Url, answer: &Response<Bytes>, is_own: bool) -> Result<(), Error> {
    let text = String::from_utf8_lossy(answer.body());
    match answer.status() {
        StatusCode::NO_CONTENT => Ok(()),
        // A 403 may also be for a message to another member, or come from a proxy at the address.
        StatusCode::FORBIDDEN if is_own && text.contains(REMOVED_MEMBER) => Err(Removed.into()),
        status => {
            let reason = Mismatch::from_text(&text);
            let reason = reason.filter(|_| status == StatusCode::PRECONDITION_FAILED);
            Err(reason.map_or_else(|| unexpected(status, url, &text), Error::Mismatch))
        }
    }
}

fn unexpected(status: StatusCode, url: &Url, text: &str) -> Error {
    Error::Status {
        status,
        url: url.to_string(),
        text: text.trim_end().chars().take(200).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_members_refusal_means_removal() {
        let means_removal = |text: &'static str| {
            let answer = Response::builder().status(403).body(Bytes::from(text)).unwrap();
            let url = Url::parse("http://a:1").unwrap();
            matches!(check_answer(&url, &answer, true), Err(Error::Removed(_)))
        };
        assert!(means_removal(r#"{"message":"cannot process message from removed member"}"#));
        assert!(!means_removal("access denied"));
    }
}
