//! The server of the peer port: accepts connections of other members and serves Raft's requests.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::header::{ACCEPT_LANGUAGE, DATE, HeaderValue, ORIGIN, TRANSFER_ENCODING};
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, StatusCode, Version};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use prost::Message as _;
use retcd_api::ETCD_VERSION;
use retcd_api::raftpb::Message;
use retcd_config::UrlKind;
use retcd_http_server::http_response::{error, method_not_allowed, not_found, respond};
use retcd_net::Stream;
use retcd_net::http_connection::WriteGuard;
use retcd_net::listener::{Listener, Socket};
use retcd_ports::connection_limit::{AcceptFailures, ConnectionLimit};
use retcd_ports::listeners::TlsMode;
use retcd_routes::PeerRoute;
use retcd_state_machine::EtcdRelease;
use retcd_state_machine::history::HistoryRecord;

use super::shared::{Peer, Refusal, Shared};
use super::snapshot_stream::{self, ReceiveError};
use super::stream_response::write_headers;
use super::wire::frame::MESSAGE_BYTES_MAX;
use super::wire::headers::{
    self, CLUSTER_ID, Mismatch, OTHER_ADDRESSEE, RAFT_TO, SERVER_VERSION, with_cluster_id,
};
use super::wire::stream_kind::StreamKind;
use super::{
    body, credentials, histories, own_requests, probe, requests, screening, stream_writer, tasks,
};

/// Timeout for reading a request's headers, including the idle time since the previous request. Far longer than any round trip.
const HEAD_TIMEOUT: Duration = Duration::from_secs(300);

/// Accepts and serves connections until the transport stops.
pub(crate) async fn accept(
    shared: Arc<Shared>,
    listener: Listener,
    tls_mode: TlsMode,
    limit: ConnectionLimit,
) {
    let stop = shared.stopped().clone();
    let spawner = shared.clone();
    let mut failures = AcceptFailures::default();
    loop {
        let accepting = async { (limit.slot().await, listener.accept().await) };
        let Some((slot, accepted)) = stop.run_until_cancelled(accepting).await else { return };
        match accepted {
            Ok(socket) => {
                let (shared, tls_mode) = (shared.clone(), tls_mode.clone());
                let task = async move {
                    let _slot = slot;
                    serve_socket(shared, socket, &tls_mode).await;
                };
                spawner.spawn(&stop, task);
            }
            Err(error) => failures.pause(&error, listener.url()).await,
        }
    }
}

async fn serve_socket(shared: Arc<Shared>, socket: Socket, tls_mode: &TlsMode) {
    let remote = socket.remote_addr();
    let Ok(stream) = socket.into_stream() else { return };
    let Some(stream) = tls_mode.accept(stream, remote, UrlKind::Peer).await else { return };
    let remote = remote.map_or_else(|| "unix".to_owned(), |at| at.to_string());
    serve(shared, stream, remote).await;
}

/// Serves a connection until it ends. Streams end with it, or when the transport stops.
async fn serve(shared: Arc<Shared>, socket: Stream, remote: String) {
    let remote: Arc<str> = remote.into();
    let ended = match serve_requests(&shared, socket, &remote).await {
        Ok(Some((socket, StreamRequest { peer, kind, history }))) => {
            let head = stream_head(&shared);
            tokio::select! {
                biased;
                () = histories::until_conflict(&shared, history) => Err(Mismatch::History.to_string()),
                ended = stream_writer::run(&shared, &peer, kind, socket, &head) => {
                    ended.map_err(|error| error.to_string())
                }
            }
        }
        Ok(None) => Ok(()),
        Err(error) => Err(error.to_string()),
    };
    if let Err(error) = ended {
        tracing::debug!(remote_address = &*remote, %error, "a peer's connection ended");
    }
}

/// A valid request for a stream.
struct StreamRequest {
    peer: Arc<Peer>,
    kind: StreamKind,
    history: Option<HistoryRecord>,
}

/// Answers requests until the connection ends or a stream is requested, which takes the socket over.
async fn serve_requests(
    shared: &Arc<Shared>,
    socket: Stream,
    remote: &Arc<str>,
) -> hyper::Result<Option<(Stream, StreamRequest)>> {
    let requested = Arc::new(Mutex::new(None));
    let service = service_fn(|request| {
        let (shared, remote, requested) = (shared.clone(), remote.clone(), requested.clone());
        async move {
            match answer(&shared, request, &remote).await {
                Answer::Response(response) => Ok::<_, Infallible>(response.map(Full::new)),
                Answer::Stream(stream) => {
                    *requested.lock() = Some(stream);
                    // Hyper gets no response: the socket is taken from it now.
                    std::future::pending().await
                }
            }
        }
    });
    let io = TokioIo::new(WriteGuard::new(socket, shared.settings.write_timeout));
    let mut connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .serve_connection(io, service);
    let stream = std::future::poll_fn(|context| {
        if let Poll::Ready(ended) = Pin::new(&mut connection).poll(context) {
            return Poll::Ready(ended.map(|()| None));
        }
        requested.lock().take().map_or(Poll::Pending, |stream| Poll::Ready(Ok(Some(stream))))
    });
    let stream = stream.await?;
    // Hyper's buffers are empty: the peer has read all earlier responses, and sends nothing after this request.
    Ok(stream.map(|stream| (connection.into_parts().io.into_inner().into_inner(), stream)))
}

/// The status line and headers of a stream response.
fn stream_head(shared: &Shared) -> Vec<u8> {
    let mut response = with_cluster_id(shared.identity.cluster, Response::new(()));
    let headers = response.headers_mut();
    histories::add_header(shared, headers);
    headers.insert(SERVER_VERSION, HeaderValue::from_static(ETCD_VERSION));
    headers.insert(credentials::HEADER, credentials::SUPPORTED);
    headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    let date = HeaderValue::from_str(&httpdate::fmt_http_date(SystemTime::now()));
    headers.insert(DATE, date.expect("a date has plain characters"));
    let mut head = b"HTTP/1.1 200 OK\r\n".to_vec();
    write_headers(&mut head, headers);
    head
}

enum Answer {
    Response(Response<Bytes>),
    Stream(StreamRequest),
}

async fn answer(shared: &Arc<Shared>, request: Request<Incoming>, remote: &str) -> Answer {
    let (head, body) = request.into_parts();
    let cluster = shared.identity.cluster;
    let Some(route) = PeerRoute::from_path(head.uri.path()) else {
        return Answer::Response(not_found());
    };
    // No web page has business here. After DNS rebinding, a browser's GET has no `Origin`, but
    // always names its languages.
    if head.headers.contains_key(ORIGIN) || head.headers.contains_key(ACCEPT_LANGUAGE) {
        return Answer::Response(error(StatusCode::FORBIDDEN, "the peer port serves no browser"));
    }
    // A stream has the same checks, in etcd's order.
    if route != PeerRoute::Stream
        && let Some(refusal) = check_addressee(shared, &head.headers)
    {
        return Answer::Response(with_cluster_id(cluster, refusal));
    }
    // The credential of an `Open` may be in its body, so its handler makes this check.
    if route != PeerRoute::DatabaseOpen
        && let Some(refusal) = credentials::refuse(shared, route, &head.headers, b"")
    {
        return Answer::Response(refusal);
    }
    let method = route.method().parse().expect("the table has valid methods");
    let callbacks = shared.callbacks();
    let member = &*callbacks.requests;
    Answer::Response(match route {
        PeerRoute::Message | PeerRoute::Snapshot => {
            let response = match check_sender(shared, &head.method, &method, &head.headers) {
                Some(refusal) => refusal,
                None if route == PeerRoute::Message => {
                    message(shared, &head.headers, body, remote).await
                }
                None => snapshot(shared, &head.headers, body, remote).await,
            };
            with_cluster_id(cluster, response)
        }
        PeerRoute::Stream => return checked_stream(shared, &head, remote),
        PeerRoute::Probing => probe::answer(),
        PeerRoute::ReadNotices
        | PeerRoute::RenewLeases
        | PeerRoute::DatabaseOffer
        | PeerRoute::DatabaseOpen
        | PeerRoute::DatabaseRead
        | PeerRoute::DatabaseClose => {
            match check_sender(shared, &head.method, &method, &head.headers) {
                Some(refusal) => refusal,
                None => own_requests::answer(shared, route, &head, body, remote).await,
            }
        }
        // Only a host that waits for a cluster serves this route.
        PeerRoute::Applicant => not_found(),
        _ if head.method != method => method_not_allowed(&method),
        PeerRoute::Version => requests::version(member),
        PeerRoute::Members => requests::members(member, &shared.identity, &head),
        PeerRoute::HashKv => requests::hash_kv(member, cluster, &head, body).await,
        PeerRoute::ForwardedPromote => {
            let is_member = credentials::is_from_member(shared, &head.headers);
            requests::promote(member, cluster, &head, remote, is_member).await
        }
        PeerRoute::RenewLease => requests::renew_lease(member, body).await,
        PeerRoute::LeaseTimeToLive => requests::lease_time_to_live(member, body).await,
        PeerRoute::Downgrade => requests::downgrade_enabled(member, cluster).await,
        PeerRoute::Join => requests::admit(member, body, remote).await,
        PeerRoute::Vacancy => requests::vacancy(member, body).await,
        PeerRoute::Overview => requests::overview(member, body).await,
        PeerRoute::State => own_requests::encoded(&member.state().await),
        PeerRoute::Redundancy => requests::json_line(&member.redundancy()),
    })
}

/// Returns an error response if the request is addressed to a member, and that is not this one.
fn check_addressee(shared: &Shared, request: &HeaderMap) -> Option<Response<Bytes>> {
    let id = |name| headers::text(request, &name).and_then(headers::parse_id);
    let (member, cluster) = (id(RAFT_TO)?, id(CLUSTER_ID));
    if cluster.is_some_and(|cluster| cluster != shared.identity.cluster) {
        return Some(error(StatusCode::PRECONDITION_FAILED, &Mismatch::ClusterId.to_string()));
    }
    (member != shared.identity.member)
        .then(|| error(StatusCode::PRECONDITION_FAILED, OTHER_ADDRESSEE))
}

/// Returns the stream to serve, or a refusal with the headers that etcd expects.
fn checked_stream(shared: &Arc<Shared>, head: &Parts, remote: &str) -> Answer {
    histories::report_stranger(shared, &head.headers);
    let answer = match check(shared, &head.method, &Method::GET, &head.headers) {
        Some(_) if histories::is_fenced(shared, &head.headers) => {
            tracing::warn!(remote_address = remote, "fenced a member of the replaced cluster");
            Answer::Response(error(StatusCode::GONE, histories::FENCED))
        }
        Some(refusal) => Answer::Response(refusal),
        None => stream(shared, head.uri.path(), head),
    };
    let Answer::Response(refusal) = answer else { return answer };
    let mut response = with_cluster_id(shared.identity.cluster, refusal);
    response.headers_mut().insert(SERVER_VERSION, HeaderValue::from_static(ETCD_VERSION));
    Answer::Response(response)
}

/// Returns an error response if the request has the wrong method, or comes from another cluster,
/// another history or an incompatible version. Otherwise reports the release of an older etcd.
fn check(
    shared: &Shared,
    method: &Method,
    expected: &Method,
    headers: &HeaderMap,
) -> Option<Response<Bytes>> {
    if method != expected {
        return Some(method_not_allowed(expected));
    }
    let mismatch = headers::check(headers, shared.identity.cluster).err();
    let mismatch =
        mismatch.or_else(|| histories::is_foreign(shared, headers).then_some(Mismatch::History));
    let Some(mismatch) = mismatch else {
        screening::note_request(shared, headers);
        if let Some(release) = headers::text(headers, &SERVER_VERSION).and_then(EtcdRelease::parse)
        {
            shared.callbacks().inbox.report_etcd_release(release);
        }
        return None;
    };
    tracing::warn!(
        local_member_id = %format!("{:x}", shared.identity.member),
        local_member_cluster_id = %format!("{:x}", shared.identity.cluster),
        remote_peer_cluster_id = headers::text(headers, &CLUSTER_ID).unwrap_or_default(),
        remote_peer_server_version = headers::text(headers, &SERVER_VERSION).unwrap_or_default(),
        error = %mismatch,
        "refused a request of another member"
    );
    if mismatch != Mismatch::Version {
        shared.foreign_calls.note(headers);
    }
    let mut response = error(StatusCode::PRECONDITION_FAILED, &mismatch.to_string());
    if mismatch == Mismatch::History {
        histories::add_header(shared, response.headers_mut());
        response
            .headers_mut()
            .insert(headers::RESPONDER, headers::id_value(shared.identity.member));
    }
    Some(response)
}

/// Like [`check`], but also adds an unknown sender as a remote, so that Raft can respond to it.
fn check_sender(
    shared: &Arc<Shared>,
    method: &Method,
    expected: &Method,
    headers: &HeaderMap,
) -> Option<Response<Bytes>> {
    let refusal = check(shared, method, expected, headers);
    if refusal.is_none()
        && let Some((id, urls)) = headers::sender(headers)
    {
        tasks::add_remote(shared, id, &urls);
    }
    refusal
}

async fn message(
    shared: &Shared,
    headers: &HeaderMap,
    body: Incoming,
    remote: &str,
) -> Response<Bytes> {
    let failures = &shared.metrics.network_peer_received_failures_total;
    let max = usize::try_from(MESSAGE_BYTES_MAX).unwrap_or(usize::MAX);
    let bytes = match body::read(body, max).await {
        Ok(bytes) => bytes,
        Err(reason) => {
            tracing::warn!(%reason, remote_address = remote, "failed to read Raft message");
            failures.with([remote]).increment();
            return error(StatusCode::BAD_REQUEST, "error reading raft message");
        }
    };
    let message = match Message::decode(&*bytes) {
        Ok(message) => message,
        Err(reason) => {
            tracing::warn!(%reason, remote_address = remote, "failed to unmarshal Raft message");
            failures.with([remote]).increment();
            return error(StatusCode::BAD_REQUEST, "error unmarshalling raft message");
        }
    };
    let received = &shared.metrics.network_peer_received_bytes_total;
    received.with([&format!("{:x}", message.from)]).add(bytes.len() as u64);
    match shared.step(message) {
        Ok(()) => {
            shared.inbox().stepped();
            if let Some(peer) = headers::sender(headers).and_then(|(id, _)| shared.member(id)) {
                peer.note_post();
            }
            accepted()
        }
        Err(refusal) => forbidden(refusal, headers),
    }
}

fn accepted() -> Response<Bytes> {
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// The response to a refused message. A member stops when it gets "removed member", so a member that only forwarded the message
/// gets a success. etcd stops on any 403, so a message that merely went to an outdated address gets another status.
pub(crate) fn forbidden(refusal: Refusal, headers: &HeaderMap) -> Response<Bytes> {
    let is_forwarded = |writer| headers::sender(headers).is_some_and(|(id, _)| id != writer);
    match refusal {
        Refusal::Removed(writer) if is_forwarded(writer) => accepted(),
        Refusal::Removed(_) | Refusal::Mismatch | Refusal::NoDatabase => {
            let reason = format!(r#"{{"message":"{refusal}"}}"#);
            let is_mismatch = matches!(refusal, Refusal::Mismatch);
            let status =
                if is_mismatch { StatusCode::PRECONDITION_FAILED } else { StatusCode::FORBIDDEN };
            respond(status, "application/json", reason)
        }
    }
}

async fn snapshot(
    shared: &Arc<Shared>,
    headers: &HeaderMap,
    body: Incoming,
    remote: &str,
) -> Response<Bytes> {
    match snapshot_stream::receive(shared, headers, body).await {
        Ok(()) => accepted(),
        Err(ReceiveError::Refused(refusal)) => forbidden(refusal, headers),
        Err(reason @ ReceiveError::Save(_)) => {
            error(StatusCode::INTERNAL_SERVER_ERROR, &reason.to_string())
        }
        Err(reason @ (ReceiveError::Decode(_) | ReceiveError::WrongType)) => {
            tracing::warn!(%reason, remote_address = remote, "refused a snapshot");
            shared.metrics.network_peer_received_failures_total.with([remote]).increment();
            error(StatusCode::BAD_REQUEST, &reason.to_string())
        }
    }
}

/// Validates a stream request. Returns the stream to serve, or an error response.
fn stream(shared: &Arc<Shared>, path: &str, head: &Parts) -> Answer {
    let headers = &head.headers;
    let refusal = |status, text| Answer::Response(error(status, text));
    let named = path.rsplit_once('/').unwrap_or_default();
    let Some(kind) = StreamKind::BOTH.into_iter().find(|kind| kind.path() == named.0) else {
        return refusal(StatusCode::NOT_FOUND, "invalid path");
    };
    let Some(from) = headers::parse_id(named.1) else {
        return refusal(StatusCode::NOT_FOUND, "invalid from");
    };
    let local_member_id = format!("{:x}", shared.identity.member);
    let remote_peer_id_from = format!("{from:x}");
    if shared.inbox().is_removed(from) {
        tracing::warn!(
            local_member_id,
            remote_peer_id_from,
            "rejected stream from remote peer because it was removed"
        );
        return refusal(StatusCode::GONE, "removed member");
    }
    let Some(peer) = shared.member(from) else {
        tasks::add_remote(shared, from, &headers::peer_urls(headers));
        tracing::warn!(
            local_member_id,
            remote_peer_id_from,
            cluster_id = %format!("{:x}", shared.identity.cluster),
            "failed to find remote peer in cluster"
        );
        return refusal(StatusCode::NOT_FOUND, "error sender not found");
    };
    let to = headers::text(headers, &RAFT_TO).unwrap_or_default();
    if to != local_member_id {
        if !headers::parse_id(to).is_some_and(|to| shared.is_predecessor(to)) {
            tracing::warn!(
                local_member_id,
                remote_peer_id_from,
                remote_peer_id_header = to,
                "ignored streaming request; ID mismatch"
            );
        }
        return refusal(StatusCode::PRECONDITION_FAILED, OTHER_ADDRESSEE);
    }
    if head.version != Version::HTTP_11 {
        // Chunked transfer encoding requires HTTP/1.1.
        return refusal(StatusCode::HTTP_VERSION_NOT_SUPPORTED, "HTTP Version Not Supported");
    }
    credentials::receive(&peer, headers);
    Answer::Stream(StreamRequest { peer, kind, history: histories::of_sender(headers) })
}
