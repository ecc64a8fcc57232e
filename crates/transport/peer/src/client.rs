//! The client for non-Raft requests to one peer URL. [`requests`](super::requests) is the server
//! side, and [`MemberClient`](crate::MemberClient) chooses among the URLs of a member.
//!
//! Most requests are rare, so each opens its own connection. Lease requests use the peer's
//! connection pool.

use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use prost::Message as _;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_api::retcdpb::{MemberConditions, MemberOverview, OverviewRequest};
use retcd_api::{leasepb, raftpb};
use retcd_http_server::http_response::Version;
use retcd_net::Dialer;
use retcd_net::http_connection::{self as connection, Connection, RequestBody};
use retcd_net::url::Url;
use retcd_replica::VacancyRequest;
use retcd_replica::redundancy::Redundancy;
use retcd_routes::PeerRoute;
use retcd_state_machine::cluster::{Member, Vacancy};
use tokio::time::timeout;

use super::callbacks::LeaseError;
use super::connection_pool::{ConnectionPool, Purpose};
use super::credentials::Credential;
use super::ids::Ids;
use super::joining::{Applicant, Denial, JoinRequest};
use super::pipeline::{self, PROTOBUF};
use super::requests::{HashAnswer, HashRequest, PROMOTE_UNKNOWN, PROMOTE_VOTER};
use super::wire::headers::{
    self, CLUSTER_ID, Identity, KNOWS_KINDS, Mismatch, OTHER_ADDRESSEE, RAFT_TO, RESPONDER,
};
use super::wire::own;
use super::wire::stream_kind::StreamKind;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Request(#[from] connection::Error),
    #[error("{url}: unexpected status {status}: {text}")]
    Status { url: String, status: StatusCode, text: String },
    #[error("{url}: the answer cannot be read: {text}")]
    Unreadable { url: String, text: String },
    #[error(transparent)]
    Lease(#[from] LeaseError),
    #[error(transparent)]
    Rpc(#[from] RpcError),
    #[error("a member of another cluster answers at its peer URL")]
    OtherCluster,
    #[error("another member answers at its peer URL")]
    OtherMember,
    #[error("the member has no usable peer URL")]
    NoUrl,
}

impl Error {
    /// Whether the member has understood the request and refused it.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Error::Lease(_) | Error::Rpc(_))
    }
}

/// Who must answer a request. `None` accepts any cluster or member.
///
/// A request names these IDs in its headers, and a retcd member refuses it if they are not its own.
/// etcd does not, so the cluster ID in its member lists, hashes, promotions and barriers is
/// checked too.
#[derive(Debug, Clone, Copy, Default)]
pub struct ExpectedIds {
    pub cluster: Option<u64>,
    pub member: Option<u64>,
}

impl From<Ids> for ExpectedIds {
    fn from(ids: Ids) -> Self {
        ExpectedIds { cluster: Some(ids.cluster), member: Some(ids.member) }
    }
}

/// The members of a cluster, as one of them knows them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerMemberList {
    pub cluster_id: u64,
    pub members: Vec<Member>,
    /// The member that has answered. etcd tells only [`Client::identified_members`].
    pub responder: Option<u64>,
}

impl PeerMemberList {
    /// Whether both lists are known to come from one member, as when two names have one address.
    pub fn has_responder_of(&self, other: &Self) -> bool {
        self.responder.is_some()
            && (self.cluster_id, self.responder) == (other.cluster_id, other.responder)
    }
}

/// A client for one peer URL. `limit` is the timeout of each request, including the time to connect.
#[derive(Debug, Clone, Copy)]
pub struct Client<'a> {
    dialer: &'a Dialer,
    pub url: &'a Url,
    pub limit: Duration,
    expected: ExpectedIds,
    pool: Option<&'a ConnectionPool>,
}

impl<'a> Client<'a> {
    /// Accepts the answer of any host at `url`.
    pub fn new(dialer: &'a Dialer, url: &'a Url, limit: Duration) -> Self {
        Client { dialer, url, limit, expected: ExpectedIds::default(), pool: None }
    }

    pub(crate) fn expecting(self, expected: ExpectedIds) -> Self {
        Client { expected, ..self }
    }

    pub(crate) fn with_pool(self, pool: Option<&'a ConnectionPool>) -> Self {
        Client { pool, ..self }
    }

    /// `GET /members`.
    pub async fn members(self) -> Result<PeerMemberList, Error> {
        let answer =
            self.call(Method::GET, "/members", Some((KNOWS_KINDS, 1.into())), Bytes::new()).await?;
        let answer = self.expect_ok(answer)?;
        let cluster_id = headers::text(answer.headers(), &CLUSTER_ID).and_then(headers::parse_id);
        let cluster_id = cluster_id.ok_or_else(|| self.unreadable(&"no cluster id"))?;
        let responder = headers::text(answer.headers(), &RESPONDER).and_then(headers::parse_id);
        Ok(PeerMemberList { cluster_id, members: self.parse(&answer)?, responder })
    }

    /// Like [`members`](Self::members), and also identifies a responder that does not name itself.
    ///
    /// A stream request without an addressee is always refused, but the reason tells: of all
    /// members in its list, the responder lacks a peer only for itself.
    pub async fn identified_members(self) -> Result<PeerMemberList, Error> {
        let mut list = self.members().await?;
        if list.responder.is_some() {
            return Ok(list);
        }
        let mut candidates: Vec<_> = list.members.iter().collect();
        // Each request causes a warning in the responder's log, so the likely member goes first.
        candidates.sort_by_key(|member| !member.peer_urls.contains(&self.url.to_string()));
        let unaddressed = self.expecting(ExpectedIds::default());
        for &Member { id, .. } in candidates {
            let path = format!("{}/{id:x}", StreamKind::Message.path());
            let headers = Identity::new(id, list.cluster_id, &[]).headers();
            let headers = headers.into_iter().filter_map(|(name, value)| Some((name?, value)));
            let headers: Vec<_> = headers.collect();
            match unaddressed.call(Method::GET, &path, headers, Bytes::new()).await {
                Ok(answer) if answer.status() == StatusCode::NOT_FOUND => {
                    list.responder = Some(id);
                    break;
                }
                Ok(_) | Err(Error::OtherMember) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(list)
    }

    /// `GET /version`.
    pub async fn version(self) -> Result<Version, Error> {
        let answer = self.call(Method::GET, "/version", None, Bytes::new()).await?;
        self.parse(&self.expect_ok(answer)?)
    }

    /// `GET /retcd/state`. `None` if the peer does not support the request.
    pub async fn state(self, credential: Credential) -> Result<Option<MemberConditions>, Error> {
        let answer = self
            .call(Method::GET, PeerRoute::State.path(), Some(credential.header()), Bytes::new())
            .await?;
        if answer.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let state = MemberConditions::decode(self.expect_ok(answer)?.into_body());
        state.map(Some).map_err(|error| self.unreadable(&error))
    }

    /// `POST /retcd/overview`. `None` if the peer does not support the request.
    pub async fn overview(
        self,
        request: &OverviewRequest,
        credential: Credential,
    ) -> Result<Option<MemberOverview>, Error> {
        let (path, body) = (PeerRoute::Overview.path(), request.encode_to_vec().into());
        let answer = self.call(Method::POST, path, Some(credential.header()), body).await?;
        if answer.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let overview = MemberOverview::decode(self.expect_ok(answer)?.into_body());
        overview.map(Some).map_err(|error| self.unreadable(&error))
    }

    /// The host at this URL, if it has no data and waits for a cluster.
    pub async fn applicant(self) -> Result<Applicant, Error> {
        let answer =
            self.call(Method::GET, PeerRoute::Applicant.path(), None, Bytes::new()).await?;
        self.parse(&self.expect_ok(answer)?)
    }

    /// Whether a host may join. `None` from an etcd member, which does not support the request.
    pub async fn admission(
        self,
        application: &JoinRequest,
    ) -> Result<Option<Result<(), Denial>>, Error> {
        self.post_json(PeerRoute::Join, None, application).await
    }

    /// Whether an etcd member says that authentication is enabled. This request goes to a client URL.
    pub async fn has_authentication(self) -> Result<bool, Error> {
        let answer =
            self.call(Method::POST, "/v3/auth/status", None, Bytes::from_static(b"{}")).await?;
        let status: serde_json::Value = self.parse(&answer)?;
        // Newer etcd releases reveal the status only to root, so this error also means that authentication is enabled.
        Ok(status["enabled"] == true || status["message"] == *RpcError::UserEmpty.message())
    }

    /// `GET /metrics`. This request goes to a client URL.
    pub async fn metrics(self) -> Result<String, Error> {
        let answer = self.call(Method::GET, "/metrics", None, Bytes::new()).await?;
        Ok(String::from_utf8_lossy(self.expect_ok(answer)?.body()).into_owned())
    }

    /// Asks which member a joining member replaces. `None` if the peer does not support the request.
    pub async fn place(self, request: VacancyRequest) -> Result<Option<Vacancy>, Error> {
        self.post_json(PeerRoute::Vacancy, None, &request).await
    }

    /// The state of the voters. `None` if the peer does not support the request, and `Some(None)` if the member does not lead
    /// or cannot tell yet.
    pub async fn redundancy(
        self,
        credential: Credential,
    ) -> Result<Option<Option<Redundancy>>, Error> {
        self.post_json(PeerRoute::Redundancy, Some(credential), &()).await
    }

    async fn post_json<T: serde::de::DeserializeOwned>(
        &self,
        route: PeerRoute,
        credential: Option<Credential>,
        request: &impl serde::Serialize,
    ) -> Result<Option<T>, Error> {
        let body = serde_json::to_vec(request).expect("plain data has a JSON form");
        let header = credential.map(Credential::header);
        let answer = self.call(Method::POST, route.path(), header, body.into()).await?;
        if answer.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        self.parse(&self.expect_ok(answer)?).map(Some)
    }

    /// `GET /downgrade/enabled`.
    pub async fn downgrade_enabled(self) -> Result<bool, Error> {
        let answer = self.call(Method::GET, "/downgrade/enabled", None, Bytes::new()).await?;
        let answer = self.expect_ok(answer)?;
        match &**answer.body() {
            b"true" => Ok(true),
            b"false" => Ok(false),
            _ => Err(self.unreadable(&"neither true nor false")),
        }
    }

    /// Waits until the member has applied all committed entries. The downgrade state is the only
    /// linearizable read on etcd's peer port.
    pub async fn read_barrier(self) -> Result<(), Error> {
        self.downgrade_enabled().await.map(drop)
    }

    /// `POST /members/promote/<id>`, with the caller's auth token.
    ///
    /// # Errors
    /// [`Error::Rpc`] when the leader refuses.
    pub async fn promote(
        self,
        id: u64,
        token: Option<&str>,
        credential: Credential,
    ) -> Result<Vec<Member>, Error> {
        let token = token.map(|token| (AUTHORIZATION, HeaderValue::from_str(token)));
        let token = match token {
            Some((_, Err(_))) => return Err(RpcError::InvalidAuthToken.into()),
            Some((name, Ok(value))) => Some((name, value)),
            None => None,
        };
        let path = format!("/members/promote/{id}");
        let headers = token.into_iter().chain([credential.header()]);
        let answer = self.call(Method::POST, &path, headers, Bytes::new()).await?;
        let text = String::from_utf8_lossy(answer.body());
        let text = text.trim_end();
        match answer.status() {
            StatusCode::NOT_FOUND if text == PROMOTE_UNKNOWN => {
                Err(RpcError::MemberNotFound.into())
            }
            StatusCode::PRECONDITION_FAILED if text == PROMOTE_VOTER => {
                Err(RpcError::MemberNotLearner.into())
            }
            StatusCode::PRECONDITION_FAILED if text == RpcError::LearnerNotReady.message() => {
                Err(RpcError::LearnerNotReady.into())
            }
            _ => self.parse(&self.expect_ok(answer)?),
        }
    }

    /// `POST /retcd/leases`: renews leases at the leader, for the member `ids` in `term`. Returns the time to live of each in
    /// seconds, 0 if it was not renewed. `None` from a leader that does not know the request.
    pub async fn renew_leases(
        self,
        ids: Ids,
        term: u64,
        leases: &[i64],
        credential: Credential,
    ) -> Result<Option<Vec<i64>>, Error> {
        let body = Bytes::from(own::Renewals { term, leases: leases.to_vec() }.encode_to_vec());
        let request = || {
            let mut request = post(PeerRoute::RenewLeases.path(), body.clone());
            request.headers_mut().extend([credential.clone().header()]);
            request.headers_mut().extend(Identity::new(ids.member, ids.cluster, &[]).headers());
            request
        };
        let answer = self.send_on_kept(request).await?;
        if answer.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        match own::Ttls::decode(self.expect_ok(answer)?.into_body()) {
            Ok(own::Ttls { secs }) if secs.len() == leases.len() => Ok(Some(secs)),
            Ok(_) => Err(self.unreadable(&"not one time to live for each lease")),
            Err(error) => Err(self.unreadable(&error)),
        }
    }

    /// `POST /leases`: renews a lease at the leader. Returns its time to live in seconds.
    ///
    /// # Errors
    /// [`Error::Lease`] when the leader refuses.
    pub async fn renew_lease(self, id: i64) -> Result<i64, Error> {
        let body = Bytes::from(pb::LeaseKeepAliveRequest { id }.encode_to_vec());
        let answer = self.send_on_kept(|| post("/leases", body.clone())).await?;
        let answer = pb::LeaseKeepAliveResponse::decode(self.expect_lease(answer)?);
        answer.map(|answer| answer.ttl).map_err(|error| self.unreadable(&error))
    }

    /// `POST /leases/internal`: the remaining time of a lease, and its keys if `keys`, from the leader.
    ///
    /// # Errors
    /// [`Error::Lease`] when the leader refuses.
    pub async fn lease_time_to_live(
        self,
        id: i64,
        keys: bool,
    ) -> Result<pb::LeaseTimeToLiveResponse, Error> {
        let request = leasepb::LeaseInternalRequest {
            lease_time_to_live_request: Some(pb::LeaseTimeToLiveRequest { id, keys }),
        };
        let body = Bytes::from(request.encode_to_vec());
        let answer = self.send_on_kept(|| post("/leases/internal", body.clone())).await?;
        let answer = self.expect_lease(answer)?;
        let answer = leasepb::LeaseInternalResponse::decode(answer);
        let answer = answer.map_err(|error| self.unreadable(&error))?;
        let answer = answer.lease_time_to_live_response;
        answer.ok_or_else(|| self.unreadable(&"an empty answer"))
    }

    /// `GET /members/hashkv`. Revision 0 stands for the member's current revision.
    ///
    /// # Errors
    /// [`Error::Rpc`] when the revision is compacted or in the future.
    pub async fn hash_kv(self, revision: i64) -> Result<HashAnswer, Error> {
        self.hash(HashRequest { revision, ..HashRequest::default() }).await
    }

    /// As [`hash_kv`](Self::hash_kv), with the fields that only retcd knows.
    pub async fn hash(self, request: HashRequest) -> Result<HashAnswer, Error> {
        let request = serde_json::to_vec(&request).expect("plain data has a JSON form");
        let answer = self.call(Method::GET, "/members/hashkv", None, request.into()).await?;
        let text = String::from_utf8_lossy(answer.body());
        // Errors between members lack the "etcdserver: " prefix.
        let says =
            |error: &RpcError| text.contains(error.message().trim_start_matches("etcdserver: "));
        let reason = [RpcError::Compacted, RpcError::FutureRev].into_iter().find(says);
        match reason.filter(|_| answer.status() == StatusCode::BAD_REQUEST) {
            Some(error) => Err(error.into()),
            None => self.parse(&self.expect_ok(answer)?),
        }
    }

    /// Proposes a membership change on behalf of a member that does not run yet. `to` is the member at this URL, which forwards
    /// the proposal. Success does not mean that the change was accepted.
    pub async fn propose(
        self,
        ids: Ids,
        to: u64,
        change: &raftpb::ConfChange,
    ) -> Result<(), Error> {
        let entry = raftpb::Entry {
            r#type: raftpb::EntryType::EntryConfChange.into(),
            data: change.encode_to_vec().into(),
            ..raftpb::Entry::default()
        };
        let message = raftpb::Message {
            r#type: raftpb::MessageType::MsgProp.into(),
            to,
            from: ids.member,
            entries: vec![entry],
            ..raftpb::Message::default()
        };
        let mut request = post("/raft", message.encode_to_vec().into());
        request.headers_mut().extend(Identity::new(ids.member, ids.cluster, &[]).headers());
        let answer = self.send(request).await?;
        pipeline::check_answer(self.url, &answer, false).map_err(|error| Error::Unreadable {
            url: self.url.to_string(),
            text: error.to_string(),
        })
    }

    fn expect_lease(&self, answer: Response<Bytes>) -> Result<Bytes, Error> {
        let text = String::from_utf8_lossy(answer.body());
        let reasons = [LeaseError::NotFound, LeaseError::NotPrimary, LeaseError::ApplyTimeout];
        let reason = reasons.into_iter().find(|reason| reason.to_string() == text.trim_end());
        match reason.filter(|_| answer.status() != StatusCode::OK) {
            Some(reason) => Err(reason.into()),
            None => self.expect_ok(answer).map(Response::into_body),
        }
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        headers: impl IntoIterator<Item = (http::HeaderName, HeaderValue)>,
        body: Bytes,
    ) -> Result<Response<Bytes>, Error> {
        let mut request = Request::new(connection::full_body(body));
        *request.method_mut() = method;
        *request.uri_mut() = path.parse().expect("a path of plain characters");
        request.headers_mut().extend(headers);
        self.send(request).await
    }

    async fn send(&self, request: Request<RequestBody>) -> Result<Response<Bytes>, Error> {
        let exchange = async { self.open().await?.call(self.addressed(request)).await };
        let answer = timeout(self.limit, exchange).await;
        self.check_responder(answer.unwrap_or(Err(connection::Error::Timeout(self.limit)))?)
    }

    /// Sends a request on a pooled connection, and retries if a reused connection fails. So the request may arrive more than once.
    async fn send_on_kept(
        &self,
        request: impl Fn() -> Request<RequestBody>,
    ) -> Result<Response<Bytes>, Error> {
        let exchange = async {
            loop {
                let (slot, kept) = self.pool.map(|it| it.take(Purpose::Leases, self.url)).unzip();
                let (mut connection, is_kept) = match kept.flatten() {
                    Some(connection) => (connection, true),
                    None => (self.open().await?, false),
                };
                match connection.call(self.addressed(request())).await {
                    // The peer may have closed the idle connection; retry.
                    Err(_) if is_kept => {}
                    Err(error) => return Err(error),
                    Ok(answer) => {
                        if let Some(slot) = slot {
                            slot.keep(connection);
                        }
                        return Ok(answer);
                    }
                }
            }
        };
        let answer = timeout(self.limit, exchange).await;
        self.check_responder(answer.unwrap_or(Err(connection::Error::Timeout(self.limit)))?)
    }

    fn addressed(&self, mut request: Request<RequestBody>) -> Request<RequestBody> {
        for (name, id) in [(CLUSTER_ID, self.expected.cluster), (RAFT_TO, self.expected.member)] {
            if let Some(id) = id {
                request.headers_mut().insert(name, headers::id_value(id));
            }
        }
        request
    }

    /// Rejects a response that comes from another cluster or member, as far as its head shows.
    fn check_responder(&self, answer: Response<Bytes>) -> Result<Response<Bytes>, Error> {
        let cluster = headers::text(answer.headers(), &CLUSTER_ID).and_then(headers::parse_id);
        let refusal = (answer.status() == StatusCode::PRECONDITION_FAILED)
            .then(|| String::from_utf8_lossy(answer.body()));
        let refusal = refusal.as_deref().unwrap_or_default();
        if cluster.zip(self.expected.cluster).is_some_and(|(found, expected)| found != expected)
            || Mismatch::from_text(refusal) == Some(Mismatch::ClusterId)
        {
            Err(Error::OtherCluster)
        } else if refusal.trim_end() == OTHER_ADDRESSEE {
            Err(Error::OtherMember)
        } else {
            Ok(answer)
        }
    }

    async fn open(&self) -> Result<Connection, connection::Error> {
        let dial = |source| connection::Error::Dial { url: self.url.to_string(), source };
        Connection::open(self.dialer, self.url, self.limit).await.map_err(dial)
    }

    fn expect_ok(&self, answer: Response<Bytes>) -> Result<Response<Bytes>, Error> {
        if answer.status() == StatusCode::OK {
            return Ok(answer);
        }
        let text = String::from_utf8_lossy(answer.body());
        Err(Error::Status {
            url: self.url.to_string(),
            status: answer.status(),
            text: text.trim_end().chars().take(200).collect(),
        })
    }

    fn parse<T: serde::de::DeserializeOwned>(&self, answer: &Response<Bytes>) -> Result<T, Error> {
        serde_json::from_slice(answer.body()).map_err(|error| self.unreadable(&error))
    }

    fn unreadable(&self, error: &dyn std::fmt::Display) -> Error {
        Error::Unreadable { url: self.url.to_string(), text: error.to_string() }
    }
}

fn post(path: &'static str, body: Bytes) -> Request<RequestBody> {
    let mut request = Request::new(connection::full_body(body));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = http::Uri::from_static(path);
    request.headers_mut().insert(CONTENT_TYPE, PROTOBUF);
    request
}
