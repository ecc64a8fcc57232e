//! Administration of the [limits](retcd_state_machine::limits) of users and prefixes. [`metering`](crate::calls::metering) enforces them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb::LimitsSetRequest;
use retcd_api::retcdpb::{self as pb, Amounts, StoredLimits};
use retcd_client::prefix_range;
use retcd_http_server::grpc::Metadata;
use retcd_state_machine::auth::Action;
use retcd_state_machine::limits::{Limit, Subject, amounts};
use retcd_telemetry::metrics::Metrics;

use super::Services;
use crate::calls::{Answer, HeaderKind, decode, guard};

/// The maximum number of limits, which must all fit in one log entry.
const LIMITS_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 512;
/// The value that leaves an amount unchanged.
const UNCHANGED: i64 = -1;
const AGREEMENT_POLL: Duration = Duration::from_secs(1);
/// The polls for which a follower leaves the agreement to the leader, which may lack the limits.
const FOLLOWER_POLLS: u32 = 3;

pub(super) async fn list(services: &Services, metadata: &Metadata) -> Result<Answer, RpcError> {
    let caller = guard::require_authenticated(&services.calls, metadata).await?;
    let may = |action: Action<'_>| services.reader.permit(caller.as_ref(), action).is_ok();
    let is_administrator = may(Action::Administer);
    let is_shown = |limit: &&Arc<Limit>| match limit.subject() {
        _ if is_administrator => true,
        Subject::User(user) => caller.as_ref().is_some_and(|caller| caller.user == user),
        Subject::Prefix(prefix) => {
            let (key, range_end) = prefix_range(prefix.to_vec());
            may(Action::Read { key: &key, range_end: &range_end })
        }
    };
    let table = services.reader.limits().clone();
    let limits = table
        .all()
        .iter()
        .filter(is_shown)
        .map(|limit| limit.report(services.node.local.coarse_now()))
        .collect();
    Ok(answer(services, &pb::LimitsResponse { header: None, limits }))
}

pub(super) async fn set(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    guard::require_administrator_linearizable(&services.calls, metadata).await?;
    let wanted = decode::<pb::SetLimitRequest>(message)?.limit.unwrap_or_default();
    check(&wanted)
        .map_err(|text| RpcError::other(Code::InvalidArgument, format!("etcdserver: {text}")))?;
    loop {
        services.node.reads.read_barrier().await?;
        let mut stored = services.reader.limits().stored();
        let position =
            stored.limits.iter().position(|limit| Subject::of(limit) == Subject::of(&wanted));
        let mut before =
            position.and_then(|at| stored.limits.remove(at).allowed).unwrap_or_default();
        let mut allowed = wanted.allowed.unwrap_or_default();
        for ((_, amount), (_, before)) in
            amounts(&mut allowed).into_iter().zip(amounts(&mut before))
        {
            *amount = if *amount == UNCHANGED { *before } else { *amount };
        }
        let limit = pb::Limit { allowed: Some(allowed), ..wanted.clone() };
        if allowed != Amounts::default() {
            check_cluster(services, stored.limits.len())?;
            stored.limits.push(limit.clone());
        }
        let outcome = if allowed == before { Ok(()) } else { propose(services, stored).await };
        match outcome {
            Err(error) if error.code() == Code::Aborted => {}
            outcome => {
                let response = pb::SetLimitResponse {
                    header: None,
                    limit: Some(limit),
                    existed: position.is_some(),
                };
                return outcome.map(|()| answer(services, &response));
            }
        }
    }
}

fn check(limit: &pb::Limit) -> Result<(), String> {
    let Some(mut allowed) = limit.allowed else {
        return Err("the request has no amounts".to_owned());
    };
    if !limit.user.is_empty() && !limit.prefix.is_empty() {
        return Err("a limit is for a user or for a prefix, not for both".to_owned());
    }
    if limit.user.len() + limit.prefix.len() > NAME_BYTES_MAX {
        return Err(format!("the user or prefix of a limit has at most {NAME_BYTES_MAX} bytes"));
    }
    if !limit.user.is_empty() && (allowed.keys > 0 || allowed.bytes > 0) {
        return Err("keys and bytes are limited by prefix, since keys have no owner".to_owned());
    }
    let negative = amounts(&mut allowed).into_iter().find(|(_, amount)| **amount < UNCHANGED);
    negative.map_or(Ok(()), |(name, _)| Err(format!("the limit of {name} is negative")))
}

/// Checks that the cluster can take another limit in addition to `others`.
fn check_cluster(services: &Services, others: usize) -> Result<(), RpcError> {
    let text = if others >= LIMITS_MAX {
        format!("etcdserver: a cluster has at most {LIMITS_MAX} limits")
    } else if !services.reader.all_know_limits() {
        "etcdserver: not all members know limits: one is etcd or an older release, has --hold-cluster-version, or has not started yet".to_owned()
    } else {
        return Ok(());
    };
    Err(RpcError::other(Code::FailedPrecondition, text))
}

/// Replaces all limits, provided that their version is still `stored.version`.
async fn propose(services: &Services, stored: StoredLimits) -> Result<(), RpcError> {
    let request =
        LimitsSetRequest { based_on: stored.version, limits: stored.encode_to_vec().into() };
    services.node.proposer.propose_limits(&request)?.await?;
    if stored.version == 0 && stored.limits.is_empty() {
        // An empty list also has version 0, so a concurrent agreement may have restored the old
        // limits. The repeated proposal is then aborted, and the caller starts over.
        services.node.proposer.propose_limits(&request)?.await?;
    }
    Ok(())
}

/// Proposes this member's limits again whenever all members support limits but have no agreed
/// version.
pub(crate) async fn keep_agreed(services: &Services) {
    let (reader, mut due_polls) = (&services.reader, 0);
    loop {
        tokio::time::sleep(AGREEMENT_POLL).await;
        let is_due =
            || reader.has_limits() && reader.all_know_limits() && reader.limits().version() == 0;
        due_polls = if is_due() { due_polls + 1 } else { 0 };
        // A follower's proposal may arrive late, after another agreement and a removal.
        let has_turn =
            due_polls > if services.node.status.is_leader() { 0 } else { FOLLOWER_POLLS };
        // Without the read barrier, a lagging member could restore limits that were removed.
        if has_turn && services.node.reads.read_barrier().await.is_ok() && is_due() {
            let stored = StoredLimits { version: 0, ..reader.limits().stored() };
            // The proposal is rejected if another member's was applied first.
            let _ = propose(services, stored).await;
        }
    }
}

pub(super) fn sample(services: &Services, metrics: &Metrics) {
    metrics.limit_allowed.clear();
    metrics.limit_used.clear();
    metrics.limit_refused_total.clear();
    // Metrics are unauthenticated, and must not reveal what `limit list` shows only after a login.
    if services.reader.auth_is_enabled() {
        return;
    }
    let table = services.reader.limits().clone();
    for limit in table.all() {
        let (scope, name) = match limit.subject() {
            Subject::User(user) => ("user", user.into()),
            Subject::Prefix(prefix) => ("prefix", String::from_utf8_lossy(prefix)),
        };
        let report = limit.report(services.node.local.coarse_now());
        metrics.limit_refused_total.with([scope, &name]).copy_from(report.refused.cast_unsigned());
        let mut allowed = report.limit.and_then(|limit| limit.allowed).unwrap_or_default();
        let mut used = report.used.unwrap_or_default();
        let pairs = amounts(&mut allowed).into_iter().zip(amounts(&mut used));
        for ((amount, allowed), (_, used)) in pairs.filter(|((_, allowed), _)| **allowed > 0) {
            metrics.limit_allowed.with([scope, &name, amount]).set_count(allowed.cast_unsigned());
            metrics.limit_used.with([scope, &name, amount]).set_count(used.cast_unsigned());
        }
    }
}

fn answer(services: &Services, message: &impl Message) -> Answer {
    Answer::message(HeaderKind::Full { revision: services.reader.revision() }, message)
}
