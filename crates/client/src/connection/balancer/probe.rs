//! The balancer's own calls: whether a connection's member has a quorum, and which member it is.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb::watch_request::RequestUnion;
use retcd_api::etcdserverpb::{
    MemberListRequest, ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse,
};
use retcd_api::health::HealthCheckRequest;
use tokio::time::{Instant, sleep};

use crate::backoff::exponential;
use crate::connection::WATCH;
use crate::connection::http2::{Connection, Failover, Metadata, Payload, Reading, Request};
use crate::connection::responses::Responses;
use crate::error::Failure;
use crate::retryable_errors::is_unavailable;

const SIZE_MAX: usize = 1 << 20;
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Without a healthy connection, calls prefer the earliest of these.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    Healthy,
    /// The member answers, but has no leader or is stopping.
    Unavailable,
    /// A probe has been unanswered since this time.
    Late(Instant),
    /// The member refuses most calls.
    Learner,
}

impl Health {
    /// What an error says about the member that returned it.
    pub(super) fn of_error(error: &RpcError) -> Self {
        match error {
            RpcError::NotSupportedForLearner => Health::Learner,
            error if is_unavailable(error) => Health::Unavailable,
            _ => Health::Healthy,
        }
    }
}

/// A linearizable call that needs no permission.
pub(super) struct Probe<'a> {
    connection: &'a Arc<Connection>,
    /// The member has no linearizable health check, which neither limits nor the audit log count.
    is_etcd: bool,
}

impl<'a> Probe<'a> {
    pub(super) fn new(connection: &'a Arc<Connection>) -> Self {
        Probe { connection, is_etcd: false }
    }

    /// Probes until the member passes, however late, and returns when that probe was sent.
    pub(super) async fn until_healthy(&mut self, report: impl Fn(Health)) -> Instant {
        let mut failures = 0;
        loop {
            let (sent, health) = (Instant::now(), self.send(true).await);
            report(health);
            if health == Health::Healthy {
                return sent;
            }
            failures += 1;
            // The polls of a crowd would delay an election, so this call waits at the member for a
            // leader. Its reply proves nothing, because etcd 3.4 sends it at once.
            tokio::join!(self.send(false), sleep(exponential(failures, PAUSE_MAX)));
        }
    }

    async fn send(&mut self, needs_leader: bool) -> Health {
        let metadata = &Metadata { needs_leader, ..Metadata::default() };
        loop {
            let outcome = if self.is_etcd {
                // etcd checks the user after the read index, so a refusal proves as much as a list.
                let request = MemberListRequest { linearizable: true };
                call(self.connection, "/etcdserverpb.Cluster/MemberList", metadata, &request).await
            } else {
                let request = HealthCheckRequest { service: retcd_api::QUORUM_SERVICE.to_owned() };
                call(self.connection, "/grpc.health.v1.Health/Check", metadata, &request).await
            };
            match outcome {
                Ok(_) => return Health::Healthy,
                Err(Failure::Answered(error)) => match error.code() {
                    Code::NotFound | Code::Unimplemented if !self.is_etcd => self.is_etcd = true,
                    _ => return Health::of_error(&error),
                },
                Err(_) => return Health::Unavailable,
            }
        }
    }
}

/// The cluster ID, member ID and Raft term of the connection's server; `None` if it names none.
///
/// They are in the refusal of an invalid watch, which needs neither a quorum nor a user.
pub(super) async fn identify(
    connection: &Arc<Connection>,
) -> Result<Option<ResponseHeader>, Failure> {
    let (key, range_end) = (Bytes::from_static(b"b"), Bytes::from_static(b"a"));
    let invalid = WatchCreateRequest { key, range_end, start_revision: -1, ..Default::default() };
    let request = Request {
        path: WATCH,
        metadata: &Metadata::default(),
        message: &WatchRequest { request_union: Some(RequestUnion::CreateRequest(invalid)) },
        is_complete: false,
        reading: Reading::Messages { size_max: SIZE_MAX },
        failover: Failover::Never,
    };
    match Responses::<WatchResponse>::new(connection.open(request).await?).message().await {
        Ok(reply) => Ok(reply.and_then(|it| it.header).filter(|header| header.cluster_id != 0)),
        Err(Failure::Answered(_)) => Ok(None),
        Err(failure) => Err(failure),
    }
}

async fn call(
    connection: &Arc<Connection>,
    path: &'static str,
    metadata: &Metadata,
    message: &dyn Payload,
) -> Result<Bytes, Failure> {
    let (reading, failover) = (Reading::Whole { size_max: SIZE_MAX }, Failover::Never);
    let request = Request { path, metadata, message, is_complete: true, reading, failover };
    connection.open(request).await?.end().await
}
