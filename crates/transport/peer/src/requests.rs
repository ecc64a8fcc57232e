//! Non-Raft requests between members: member list, versions, hashes, and lease renewals and promotions forwarded to the leader.
//!
//! This is the HTTP side: parsing, statuses and bodies. The member answers through [`PeerRequests`].

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{Response, StatusCode};
use prost::Message as _;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_api::leasepb;
use retcd_api::retcdpb::OverviewRequest;
use retcd_http_server::http_response;
use retcd_routes::PeerRoute;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::body;
use super::callbacks::{LeaseError, PeerCaller, PeerRequests, Versions};
use super::wire::headers::{self, CLUSTER_ID, KNOWS_KINDS, Mismatch};

/// Lease requests carry an id and a flag.
pub const LEASE_REQUEST_BYTES_MAX: usize = 64 << 10;
/// Other requests are small JSON objects.
const JSON_REQUEST_BYTES_MAX: usize = 64 << 10;

pub(crate) async fn admit(
    requests: &dyn PeerRequests,
    body: hyper::body::Incoming,
    remote: &str,
) -> Response<Bytes> {
    let request = json_request(body).await;
    request.map_or_else(|refusal| refusal, |request| json_line(&requests.admit(&request, remote)))
}

pub(crate) async fn vacancy(
    requests: &dyn PeerRequests,
    body: hyper::body::Incoming,
) -> Response<Bytes> {
    let request = json_request(body).await;
    request.map_or_else(|refusal| refusal, |request| json_line(&requests.place(request)))
}

/// Every member requests this list before it joins. A caller that does not know observers and arbiters is refused if the
/// cluster has any.
pub(crate) fn members(
    requests: &dyn PeerRequests,
    own: &headers::Identity,
    head: &Parts,
) -> Response<Bytes> {
    const REFUSAL: &str = "this cluster has observers or an arbiter: members of etcd and of older releases cannot join it";
    let members = requests.members();
    if members.iter().any(|member| !member.kind.is_full())
        && !head.headers.contains_key(KNOWS_KINDS)
    {
        tracing::warn!("{REFUSAL}");
        return http_response::error(StatusCode::CONFLICT, REFUSAL);
    }
    let mut response = headers::with_cluster_id(own.cluster, json_line(&members));
    if head.headers.contains_key(KNOWS_KINDS) {
        response.headers_mut().insert(headers::RESPONDER, headers::id_value(own.member));
    }
    response
}

pub(crate) fn version(requests: &dyn PeerRequests) -> Response<Bytes> {
    let Versions { held, cluster, storage } = requests.versions();
    let mut version = http_response::Version::new(cluster, storage);
    version.etcdserver = held.unwrap_or(version.etcdserver);
    version.respond()
}

pub(crate) async fn promote(
    requests: &dyn PeerRequests,
    cluster_id: u64,
    head: &Parts,
    remote: &str,
    is_member: bool,
) -> Response<Bytes> {
    let id = &head.uri.path()[PeerRoute::ForwardedPromote.path().len()..];
    let answer = match id.parse() {
        Ok(number) => {
            let token = headers::text(&head.headers, &AUTHORIZATION).map(str::to_owned);
            let caller = PeerCaller { token, address: remote.to_owned(), is_member };
            match requests.promote(number, caller).await {
                Ok(members) => json_line(&members),
                Err(error) => promotion_refused(number, &error),
            }
        }
        Err(_) => http_response::error(
            StatusCode::NOT_FOUND,
            &format!("member {id} not found in cluster"),
        ),
    };
    headers::with_cluster_id(cluster_id, answer)
}

/// Error texts that the forwarding member matches to recognize why a promotion was refused.
pub const PROMOTE_UNKNOWN: &str = "membership: ID not found";
pub const PROMOTE_VOTER: &str = "membership: can only promote a learner member";

fn promotion_refused(id: u64, error: &RpcError) -> Response<Bytes> {
    tracing::warn!(member_id = %format!("{id:x}"), %error, "failed to promote a member");
    match error {
        RpcError::MemberNotFound => http_response::error(StatusCode::NOT_FOUND, PROMOTE_UNKNOWN),
        RpcError::MemberNotLearner => {
            http_response::error(StatusCode::PRECONDITION_FAILED, PROMOTE_VOTER)
        }
        RpcError::LearnerNotReady => {
            http_response::error(StatusCode::PRECONDITION_FAILED, error.message())
        }
        _ => http_response::respond(
            StatusCode::INTERNAL_SERVER_ERROR,
            "application/json",
            r#"{"message":"Internal Server Error"}"#,
        ),
    }
}

pub(crate) async fn renew_lease(
    requests: &dyn PeerRequests,
    body: hyper::body::Incoming,
) -> Response<Bytes> {
    let request: pb::LeaseKeepAliveRequest = match lease_request(body).await {
        Ok(request) => request,
        Err(refusal) => return refusal,
    };
    match requests.renew_lease(request.id).await {
        Ok(ttl) => {
            let answer = pb::LeaseKeepAliveResponse { header: None, id: request.id, ttl };
            http_response::respond(StatusCode::OK, "application/protobuf", answer.encode_to_vec())
        }
        Err(error) => lease_refused(error, StatusCode::BAD_REQUEST),
    }
}

pub(crate) async fn lease_time_to_live(
    requests: &dyn PeerRequests,
    body: hyper::body::Incoming,
) -> Response<Bytes> {
    let request: leasepb::LeaseInternalRequest = match lease_request(body).await {
        Ok(request) => request,
        Err(refusal) => return refusal,
    };
    let Some(request) = request.lease_time_to_live_request else {
        return http_response::error(StatusCode::BAD_REQUEST, "error unmarshalling request");
    };
    match requests.lease_time_to_live(request.id, request.keys).await {
        Ok(answer) => {
            // Members before 3.7 expect a header.
            let header = Some(pb::ResponseHeader::default());
            let answer = pb::LeaseTimeToLiveResponse { header, ..answer };
            let answer =
                leasepb::LeaseInternalResponse { lease_time_to_live_response: Some(answer) };
            http_response::respond(StatusCode::OK, "application/protobuf", answer.encode_to_vec())
        }
        Err(error) => lease_refused(error, StatusCode::INTERNAL_SERVER_ERROR),
    }
}

async fn lease_request<M: prost::Message + Default>(
    body: hyper::body::Incoming,
) -> Result<M, Response<Bytes>> {
    let bytes = match body::read(body, LEASE_REQUEST_BYTES_MAX).await {
        Ok(bytes) => bytes,
        Err(body::ReadError::TooLong) => {
            let status = StatusCode::PAYLOAD_TOO_LARGE;
            return Err(http_response::error(status, "request body too large"));
        }
        Err(body::ReadError::Broken(_)) => {
            return Err(http_response::error(StatusCode::BAD_REQUEST, "error reading body"));
        }
    };
    M::decode(bytes)
        .map_err(|_| http_response::error(StatusCode::BAD_REQUEST, "error unmarshalling request"))
}

fn lease_refused(error: LeaseError, not_primary: StatusCode) -> Response<Bytes> {
    let status = match error {
        LeaseError::NotFound => StatusCode::NOT_FOUND,
        LeaseError::NotPrimary => not_primary,
        LeaseError::ApplyTimeout => StatusCode::REQUEST_TIMEOUT,
    };
    http_response::error(status, &error.to_string())
}

/// A request for a hash.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HashRequest {
    #[serde(default, skip_serializing_if = "is_zero")]
    pub revision: i64,
    /// A retcd member asks, to compare its own data. etcd ignores this field and the next.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_self_check: bool,
    /// Asks only for the stored hash of the compaction at the revision.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_compaction: bool,
}

/// The response to a [`HashRequest`], as Go encodes etcd's struct: integers are unquoted, and zero fields are omitted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HashAnswer {
    #[serde(default)]
    pub header: HashHeader,
    #[serde(default, skip_serializing_if = "is_zero_hash")]
    pub hash: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub compact_revision: i64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub hash_revision: i64,
    /// Whether any key exists at the revision. Only a self-check gets this field and the next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_keys: Option<bool>,
    /// See [`PeerRequests::has_independent_data`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_independent: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HashHeader {
    #[serde(default, skip_serializing_if = "is_zero")]
    pub revision: i64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the signature that serde asks for")]
fn is_zero(number: &i64) -> bool {
    *number == 0
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the signature that serde asks for")]
fn is_zero_hash(number: &u32) -> bool {
    *number == 0
}

pub(crate) async fn hash_kv(
    requests: &dyn PeerRequests,
    cluster_id: u64,
    head: &Parts,
    body: hyper::body::Incoming,
) -> Response<Bytes> {
    let cluster = format!("{cluster_id:x}");
    let asked = headers::text(&head.headers, &CLUSTER_ID).unwrap_or_default();
    if !asked.is_empty() && asked != cluster {
        return http_response::error(
            StatusCode::PRECONDITION_FAILED,
            &Mismatch::ClusterId.to_string(),
        );
    }
    let request: HashRequest = match json_request(body).await {
        Ok(request) => request,
        Err(refusal) => return refusal,
    };
    match requests.hash_kv(request).await {
        Ok(hash) => {
            let answer = HashAnswer {
                header: HashHeader { revision: hash.current_revision },
                hash: hash.hash,
                compact_revision: hash.compact_revision,
                hash_revision: hash.hash_revision,
                has_keys: request.is_self_check.then_some(hash.has_keys),
                is_independent: request.is_self_check && requests.has_independent_data(),
            };
            let answer = http_response::respond(StatusCode::OK, "application/json", json(&answer));
            headers::with_cluster_id(cluster_id, answer)
        }
        Err(error) => {
            // A member that compares its own data expects refusals, and asks again.
            if !request.is_self_check {
                tracing::warn!(requested_revision = request.revision, %error, "failed to get hashKV");
            }
            // Errors between members lack the "etcdserver: " prefix.
            let text = error.message();
            http_response::error(
                StatusCode::BAD_REQUEST,
                text.strip_prefix("etcdserver: ").unwrap_or(text),
            )
        }
    }
}

async fn json_request<T: DeserializeOwned>(
    body: hyper::body::Incoming,
) -> Result<T, Response<Bytes>> {
    let refused = |text| http_response::error(StatusCode::BAD_REQUEST, text);
    let bytes = body::read(body, JSON_REQUEST_BYTES_MAX).await;
    let bytes = bytes.map_err(|_| refused("error reading body"))?;
    serde_json::from_slice(&bytes).map_err(|_| refused("error unmarshalling request"))
}

pub(crate) async fn overview(
    requests: &dyn PeerRequests,
    body: hyper::body::Incoming,
) -> Response<Bytes> {
    let bytes = body::read(body, JSON_REQUEST_BYTES_MAX).await;
    let Some(request) = bytes.ok().and_then(|bytes| OverviewRequest::decode(bytes).ok()) else {
        return http_response::error(StatusCode::BAD_REQUEST, "error unmarshalling request");
    };
    match requests.overview(request).await {
        Ok(overview) => {
            http_response::respond(StatusCode::OK, "application/protobuf", overview.encode_to_vec())
        }
        Err(error) => http_response::error(StatusCode::SERVICE_UNAVAILABLE, error.message()),
    }
}

pub(crate) async fn downgrade_enabled(
    requests: &dyn PeerRequests,
    cluster_id: u64,
) -> Response<Bytes> {
    let answer = match requests.downgrade_enabled().await {
        Ok(enabled) => http_response::respond(StatusCode::OK, "text/plain", enabled.to_string()),
        Err(error) => {
            let text = format!("failed linearized read: {}", error.message());
            http_response::error(StatusCode::INTERNAL_SERVER_ERROR, &text)
        }
    };
    headers::with_cluster_id(cluster_id, answer)
}

fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("plain data has a JSON form").into()
}

/// A JSON response with a trailing newline, as Go's `json.Encoder` writes it.
pub(crate) fn json_line(value: &impl Serialize) -> Response<Bytes> {
    let mut line = serde_json::to_vec(value).expect("plain data has a JSON form");
    line.push(b'\n');
    http_response::respond(StatusCode::OK, "application/json", line)
}
