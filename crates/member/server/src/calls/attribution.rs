//! Attributes unary calls to their users, addresses and keys, for the [client load](crate::load::Clients).

use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use retcd_api::error::RpcError;
use retcd_api::retcdpb::SlowRequest;
use retcd_audit_log::Subject;
use retcd_http_server::grpc::Metadata;
use retcd_routes::{Effect, Rpc};
use retcd_telemetry::metrics::is_read_only_txn;

use super::guard::known_user;
use super::{Answer, CallContext};
use crate::load::CountedCall;

/// A running call. If it is dropped before [`end`](Self::end), it counts as cancelled: the slowest calls end by their deadline.
pub(crate) struct AttributedCall<'a> {
    pub(crate) calls: &'a CallContext,
    pub(crate) rpc: Rpc,
    pub(crate) metadata: &'a Metadata,
    pub(crate) request: &'a Bytes,
    pub(crate) started: Instant,
}

impl AttributedCall<'_> {
    #[inline]
    pub(crate) fn end(self, outcome: &Result<Answer, RpcError>, took: Duration) {
        self.record(outcome.as_ref(), took);
        std::mem::forget(self);
    }

    #[inline]
    fn record(&self, outcome: Result<&Answer, &RpcError>, took: Duration) {
        let bytes = self.request.len() as u64 + outcome.map_or(0, Answer::body_bytes);
        if let Some(weight) = self.calls.load.clients.weight(bytes) {
            self.count(bytes, weight);
        }
        if took > self.calls.config.warning_unary_request_duration {
            self.add_slow_request(outcome, took);
        }
    }

    #[cold]
    fn count(&self, bytes: u64, weight: f64) {
        let is_write = match self.rpc {
            rpc if is_monitoring(rpc) => return,
            Rpc::Txn => !is_read_only_txn(self.request),
            rpc => rpc.effect() == Effect::Change,
        };
        let subject = Subject::of(self.rpc, self.request, None);
        let key = subject.ranges().next().map(|(key, _)| key);
        let address = self.metadata.origin.as_ref().map_or("", |origin| &origin.host);
        let call = CountedCall { user: &self.user(), address, key, is_write, bytes };
        self.calls.load.clients.count(&call, weight);
    }

    #[cold]
    fn add_slow_request(&self, outcome: Result<&Answer, &RpcError>, took: Duration) {
        // Locks and campaigns wait for other clients by design.
        if is_monitoring(self.rpc) || matches!(self.rpc, Rpc::Lock | Rpc::Campaign) {
            return;
        }
        let (key, range_end) =
            Subject::of(self.rpc, self.request, None).ranges().next().unwrap_or_default();
        let start = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(took);
        let mut request = SlowRequest {
            time_ms: i64::try_from(start.as_millis()).unwrap_or(i64::MAX),
            seconds: took.as_secs_f64(),
            member: self.calls.local.member_id(),
            method: self.rpc.method().into(),
            ..Default::default()
        };
        [request.key, request.range_end] =
            [key, range_end].map(|part| self.request.slice_ref(part));
        request.user = self.user().into();
        request.address =
            self.metadata.origin.as_ref().map_or_default(|origin| origin.host.clone());
        request.response_bytes = outcome.map_or(0, Answer::body_bytes);
        request.code = outcome.err().map_or_default(|error| error.code().to_string());
        self.calls.load.clients.add_slow_request(request);
    }

    /// The user of the token, or else the common name of the certificate, as in the access log.
    fn user(&self) -> String {
        let certificate = || Some(self.metadata.origin.as_ref()?.certificate.clone());
        known_user(self.calls, self.metadata).or_else(certificate).unwrap_or_default()
    }
}

/// The calls with which the console and `top` poll. Some of them wait for every member, so one that hangs makes them slow.
fn is_monitoring(rpc: Rpc) -> bool {
    matches!(
        rpc,
        Rpc::Overview
            | Rpc::Status
            | Rpc::MemberList
            | Rpc::Kinds
            | Rpc::Conditions
            | Rpc::ClusterHealth
            | Rpc::Migration
    )
}

impl Drop for AttributedCall<'_> {
    fn drop(&mut self) {
        self.record(Err(&RpcError::ContextCanceled), self.started.elapsed());
    }
}
