//! The balancer's own calls: whether a connection's member has a quorum, and which member it is.

use std::sync::Arc;

use bytes::Bytes;
use retcd_api::error::Code;
use retcd_api::etcdserverpb::{MemberListRequest, MemberListResponse};
use retcd_api::health::HealthCheckRequest;

use super::slot::Health;
use crate::attempts::decode;
use crate::error::Failure;
use crate::http2::{Connection, Failover, Metadata, Payload, Reading, Request};
use crate::identity::Identity;

const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";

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

    pub(super) async fn send(&mut self) -> Health {
        let metadata = &Metadata { needs_leader: true, ..Metadata::default() };
        loop {
            let outcome = if self.is_etcd {
                // etcd checks the user after the read index, so a refusal proves as much as a list.
                let request = MemberListRequest { linearizable: true };
                call(self.connection, MEMBER_LIST, metadata, &request).await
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

/// The ID of the connection's member, unless it refuses the call. Needs no quorum.
pub(super) async fn member_of(connection: &Arc<Connection>, identity: &Identity) -> Option<u64> {
    let metadata = Metadata { token: identity.token(), ..Metadata::default() };
    let request = MemberListRequest { linearizable: false };
    let reply = call(connection, MEMBER_LIST, &metadata, &request).await.and_then(decode);
    let MemberListResponse { header, .. } = reply.ok()?;
    Some(header?.member_id).filter(|id| *id != 0)
}

async fn call(
    connection: &Arc<Connection>,
    path: &'static str,
    metadata: &Metadata,
    message: &dyn Payload,
) -> Result<Bytes, Failure> {
    let (reading, failover) = (Reading::Whole { size_max: 1 << 20 }, Failover::Never);
    let request = Request { path, metadata, message, is_complete: true, reading, failover };
    connection.open(request).await?.end().await
}
