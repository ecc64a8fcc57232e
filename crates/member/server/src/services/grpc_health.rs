//! The gRPC health service (`grpc.health.v1`): the status of the whole member, under the empty service name.
//!
//! The status is `SERVING`. With the feature gate `StopGRPCServiceOnDefrag` it is `NOT_SERVING` during a
//! defragmentation, so that clients switch to other members; calls are served all the same.
//!
//! A check of [`QUORUM_SERVICE`] is the client library's probe, and waits for a read barrier. Client
//! sessions check [`HISTORY_SERVICE`] when the revision has jumped.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use retcd_api::error::{Code, RpcError};
use retcd_api::health::health_check_response::ServingStatus;
use retcd_api::health::{HealthCheckRequest, HealthCheckResponse, HealthListResponse};
use retcd_api::{HISTORY_SERVICE, QUORUM_SERVICE};
use retcd_http_server::grpc::{MessageStream, push_message};
use tokio::sync::watch;

use super::Services;
use crate::calls::{Answer, HeaderKind, decode};

pub(super) async fn check(services: &Services, message: Bytes) -> Result<Answer, RpcError> {
    let mut request: HealthCheckRequest = decode(message)?;
    if let Some(Ok(seen)) = request.service.strip_prefix(HISTORY_SERVICE).map(str::parse::<i64>) {
        // A member that lacks the revision, as an arbiter or a new member does, cannot tell.
        let Services { node, reader, .. } = services;
        let has_revision = node.local.profile().holds_keys && reader.revision() >= seen;
        let bumped = reader.bumped_revision().filter(|_| has_revision);
        let is_restored = bumped.ok_or(RpcError::Timeout)? > seen;
        let status = if is_restored { ServingStatus::NotServing } else { ServingStatus::Serving };
        return Ok(Answer::message(HeaderKind::None, &response(status)));
    }
    if request.service == QUORUM_SERVICE {
        let local = &services.node.local;
        if !local.profile().holds_keys || local.is_shadow() {
            return Err(RpcError::NotSupportedForLearner);
        }
        services.node.reads.read_barrier().await?;
        request.service.clear();
    }
    services.grpc_health.check(&request)
}

/// The status of the member.
#[derive(Debug, Default)]
pub(crate) struct GrpcHealth {
    /// The number of [`NotServing`] guards. The status is `SERVING` while it is 0.
    not_serving: watch::Sender<usize>,
}

impl GrpcHealth {
    /// Sets the status to `NOT_SERVING` until the guard is dropped.
    pub(super) fn set_not_serving(&self) -> NotServing<'_> {
        self.change(|guards| *guards += 1);
        NotServing(self)
    }

    fn change(&self, change: impl FnOnce(&mut usize)) {
        let before = self.status();
        self.not_serving.send_modify(change);
        if self.status() != before {
            self.log_status();
        }
    }

    /// Also called at the start, where Testcontainers waits for this line.
    pub(crate) fn log_status(&self) {
        let status = self.status().as_str_name();
        tracing::info!(service = "", status, "grpc service status changed");
    }

    fn status(&self) -> ServingStatus {
        status_of(*self.not_serving.borrow())
    }

    fn check(&self, request: &HealthCheckRequest) -> Result<Answer, RpcError> {
        if request.service.is_empty() {
            Ok(Answer::message(HeaderKind::None, &response(self.status())))
        } else {
            Err(RpcError::other(Code::NotFound, "unknown service"))
        }
    }

    pub(super) fn list(&self) -> Answer {
        let statuses = [(String::new(), response(self.status()))].into();
        Answer::message(HeaderKind::None, &HealthListResponse { statuses })
    }

    /// Opens a stream of the current status and its changes.
    pub(super) fn watch(&self, request: &HealthCheckRequest) -> Watch {
        let is_known = request.service.is_empty();
        let guards = is_known.then(|| self.not_serving.subscribe());
        Watch { next: Box::pin(async move { guards }), last_sent: None }
    }
}

pub(super) struct NotServing<'a>(&'a GrpcHealth);

impl Drop for NotServing<'_> {
    fn drop(&mut self) {
        self.0.change(|guards| *guards -= 1);
    }
}

fn status_of(guards: usize) -> ServingStatus {
    if guards == 0 { ServingStatus::Serving } else { ServingStatus::NotServing }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

/// The response stream of `Watch`.
pub(super) struct Watch {
    /// Ready at once for the first status, then at each change. `None` for an unknown service.
    next: Pin<Box<dyn Future<Output = Option<watch::Receiver<usize>>> + Send>>,
    last_sent: Option<ServingStatus>,
}

impl MessageStream for Watch {
    fn poll_messages(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RpcError>>> {
        loop {
            let mut guards = ready!(self.next.as_mut().poll(context));
            let status = guards.as_mut().map_or(ServingStatus::ServiceUnknown, |guards| {
                status_of(*guards.borrow_and_update())
            });
            self.next = Box::pin(async move {
                let has_changed = match &mut guards {
                    Some(receiver) => receiver.changed().await.is_ok(),
                    None => false,
                };
                // When the member stops, it ends the stream elsewhere.
                if has_changed { guards } else { std::future::pending().await }
            });
            if self.last_sent.replace(status) != Some(status) {
                let mut output = BytesMut::new();
                push_message(&mut output, &response(status));
                return Poll::Ready(Some(Ok(output.freeze())));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use retcd_http_server::grpc::FRAME_PREFIX_BYTES;

    use super::*;

    /// The next status of a watch, if it has one now.
    fn next_status(watch: &mut Watch) -> Option<ServingStatus> {
        let mut context = Context::from_waker(std::task::Waker::noop());
        let Poll::Ready(Some(Ok(framed))) = watch.poll_messages(&mut context) else { return None };
        let message = HealthCheckResponse::decode(&framed[FRAME_PREFIX_BYTES..]).unwrap();
        Some(message.status())
    }

    #[test]
    fn a_watch_sends_each_change_of_the_status_once() {
        let health = GrpcHealth::default();
        let mut watch = health.watch(&HealthCheckRequest::default());
        assert_eq!(
            (next_status(&mut watch), next_status(&mut watch)),
            (Some(ServingStatus::Serving), None)
        );
        let first = health.set_not_serving();
        let second = health.set_not_serving();
        assert_eq!(
            (next_status(&mut watch), next_status(&mut watch)),
            (Some(ServingStatus::NotServing), None)
        );
        drop(first);
        assert_eq!(next_status(&mut watch), None);
        drop(second);
        assert_eq!(
            (next_status(&mut watch), next_status(&mut watch)),
            (Some(ServingStatus::Serving), None)
        );
    }

    #[test]
    fn other_service_names_are_unknown() {
        let health = GrpcHealth::default();
        let request = HealthCheckRequest { service: "etcdserverpb.KV".to_owned() };
        assert_eq!(health.check(&request).err().map(|error| error.code()), Some(Code::NotFound));
        let mut watch = health.watch(&request);
        assert_eq!(next_status(&mut watch), Some(ServingStatus::ServiceUnknown));
        assert_eq!(next_status(&mut watch), None);
    }
}
