//! The maintenance service: status, alarms, hashes, defragmentation, leader transfer, downgrade. See also
//! [`snapshot`](super::snapshot).

use bytes::Bytes;
use retcd_api::error::{Code, RpcError};
use retcd_api::etcdserverpb::alarm_request::AlarmAction;
use retcd_api::etcdserverpb::downgrade_request::DowngradeAction;
use retcd_api::{etcdserverpb as pb, membershippb};
use retcd_config::Gate;
use retcd_http_server::grpc::Metadata;
use retcd_peer::Minor;

use super::{Services, legacy_access};
use crate::calls::{Answer, HeaderKind, decode, guard};
use crate::health;
use crate::membership::admission::has_observers_or_arbiters;
use crate::node::Request;

pub(super) async fn status(services: &Services, metadata: &Metadata) -> Result<Answer, RpcError> {
    legacy_access::check(services, metadata, "Status").await?;
    let mut status = health::status::own(&services.health).await;
    legacy_access::hide_details(services, metadata, &mut status.errors).await;
    Ok(Answer::message(HeaderKind::Full { revision: services.reader.revision() }, &status))
}

pub(super) async fn alarm(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::AlarmRequest = decode(message)?;
    if request.action() == AlarmAction::Get {
        guard::require_authenticated(&services.calls, metadata).await?;
        // etcd sends this request through the log, so the read must be linearizable, and health
        // checks rely on it to fail while nothing is committed.
        services.node.reads.read_barrier().await?;
        if services.node.replica.have_commits_stalled() {
            return Err(RpcError::Timeout);
        }
        let wanted = request.alarm();
        let alarms = services
            .reader
            .alarms()
            .into_iter()
            .filter(|alarm| wanted == pb::AlarmType::None || alarm.alarm() == wanted)
            .collect();
        let header = HeaderKind::Full { revision: services.reader.revision() };
        return Ok(Answer::message(header, &pb::AlarmResponse { header: None, alarms }));
    }
    guard::require_administrator_linearizable(&services.calls, metadata).await?;
    services.node.proposer.propose(Request::Alarm, &request, None)?.await.map(Answer::from)
}

pub(super) async fn hash(services: &Services, metadata: &Metadata) -> Result<Answer, RpcError> {
    guard::require_administrator(&services.calls, metadata).await?;
    let hash = services.node.database.hash().await?;
    let header = HeaderKind::Full { revision: services.reader.revision() };
    Ok(Answer::message(header, &pb::HashResponse { header: None, hash }))
}

pub(super) async fn hash_kv(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    guard::require_administrator(&services.calls, metadata).await?;
    let request: pb::HashKvRequest = decode(message)?;
    if request.revision > 0 && request.revision == services.reader.compacted_revision() {
        services.node.database.finish_compaction(request.revision).await?;
    }
    let hash = services.node.database.hash_kv(request.revision).await?;
    let response = pb::HashKvResponse {
        header: None,
        hash: hash.hash,
        compact_revision: hash.compact_revision,
        hash_revision: hash.hash_revision,
    };
    Ok(Answer::message(HeaderKind::Full { revision: hash.current_revision }, &response))
}

pub(super) async fn defragment(
    services: &Services,
    metadata: &Metadata,
) -> Result<Answer, RpcError> {
    guard::require_administrator(&services.calls, metadata).await?;
    let stops = services.config.feature_gates.is_enabled(Gate::StopGrpcServiceOnDefrag);
    let _not_serving = stops.then(|| services.grpc_health.set_not_serving());
    services.node.database.defragment().await?;
    Ok(Answer::at(services.reader.revision(), Bytes::new()))
}

pub(super) async fn move_leader(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    guard::require_administrator(&services.calls, metadata).await?;
    if !services.node.status.is_leader() {
        return Err(RpcError::NotLeader);
    }
    transfer(services, &decode(message)?).await
}

/// Transfers the leadership through any member: Raft forwards the request to the leader.
pub(super) async fn transfer_leadership(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    guard::require_administrator_linearizable(&services.calls, metadata).await?;
    if services.node.status.leader().is_none() {
        return Err(RpcError::NoLeader);
    }
    transfer(services, &decode(message)?).await
}

async fn transfer(
    services: &Services,
    request: &pb::MoveLeaderRequest,
) -> Result<Answer, RpcError> {
    let (node, to) = (&services.node, request.target_id);
    if services.reader.member(to).is_none_or(|member| !member.is_full_voter()) {
        return Err(RpcError::BadLeaderTransferee);
    }
    if node.replica.status().progress.iter().any(|it| it.id == to && it.report.is_installing) {
        let text =
            format!("etcdserver: member {to:x} cannot lead until it has installed its snapshot");
        return Err(RpcError::other(Code::FailedPrecondition, text));
    }
    if node.status.leader() != Some(to)
        && !node.leadership.transfer_leader_and_wait(to, services.config.request_timeout()).await
    {
        return Err(RpcError::LeaderTransferTimeout);
    }
    Ok(Answer::at(services.reader.revision(), Bytes::new()))
}

pub(super) async fn downgrade(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    guard::require_administrator_linearizable(&services.calls, metadata).await?;
    let request: pb::DowngradeRequest = decode(message)?;
    let action = DowngradeAction::try_from(request.action).map_err(|_| RpcError::UnknownMethod)?;
    match action {
        DowngradeAction::Validate => check_downgrade(services, &request.version).await.map(drop)?,
        DowngradeAction::Enable => {
            let target = check_downgrade(services, &request.version).await?;
            set_downgrade(services, true, target.text()).await?;
        }
        DowngradeAction::Cancel => set_downgrade(services, false, String::new()).await?,
    }
    let version = services.reader.cluster_version();
    let version = version.as_deref().and_then(Minor::parse).map(Minor::short_text);
    let response = pb::DowngradeResponse { header: None, version: version.unwrap_or_default() };
    Ok(Answer::message(HeaderKind::Full { revision: services.reader.revision() }, &response))
}

/// Checks that `target` is one minor version below the cluster version and no downgrade is active.
async fn check_downgrade(services: &Services, target: &str) -> Result<Minor, RpcError> {
    services.node.reads.read_barrier().await?;
    let target = Minor::parse(target).ok_or(RpcError::WrongDowngradeVersionFormat)?;
    let current = services.reader.cluster_version();
    let current = current.as_deref().and_then(Minor::parse);
    let current = current.ok_or(RpcError::ClusterVersionUnavailable)?;
    if target != current.one_below() || target < Minor::OLDEST_PEER {
        return Err(RpcError::InvalidDowngradeTargetVersion);
    }
    if services.reader.downgrade().is_enabled {
        return Err(RpcError::DowngradeInProcess);
    }
    if has_observers_or_arbiters(&services.reader) {
        let text = "etcdserver: remove the observers and the arbiter before a downgrade";
        return Err(RpcError::other(Code::FailedPrecondition, text));
    }
    Ok(target)
}

async fn set_downgrade(services: &Services, enabled: bool, ver: String) -> Result<(), RpcError> {
    let request = membershippb::DowngradeInfoSetRequest { enabled, ver };
    let pending = services.node.proposer.propose(Request::DowngradeInfoSet, &request, None)?;
    pending.await.map(drop)
}
