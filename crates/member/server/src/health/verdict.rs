//! `Inspection.Conditions` and `Inspection.Health`: the members' conditions, and the verdict that
//! this member can give from them.

use std::path::Path;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{MemberListResponse, ResponseHeader, StatusResponse};
use retcd_api::retcdpb as pb;
use retcd_health::Response;
use retcd_health::facts::{Missing, Request};
use retcd_http_server::grpc::Metadata;
use retcd_state_machine::cluster::MemberKind;

use super::{Health, member_states};
use crate::calls::{Answer, HeaderKind, decode, guard};
use crate::membership::listing;

pub(crate) async fn conditions(
    health: &Health,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    guard::require_authenticated(&health.calls, metadata).await?;
    let request: pb::ConditionsRequest = decode(message)?;
    let limit = Duration::from_millis(request.peer_timeout_ms.into());
    let mut response = view(health, limit.min(health.config.peer_timeout())).await;
    if guard::require_administrator(&health.calls, metadata).await.is_ok() {
        response.host = Some(host_settings(health));
    }
    Ok(Answer::message(HeaderKind::Full { revision: health.reader.revision() }, &response))
}

/// Gives the report that etcdctl would give if it reached only this member.
pub(crate) async fn health(health: &Health, metadata: &Metadata) -> Result<Answer, RpcError> {
    guard::require_authenticated(&health.calls, metadata).await?;
    let (node, config) = (&health.node, &health.config);
    let limit = (config.election_timeout * 2).max(Duration::from_secs(2));
    let read = async {
        node.status.leader().is_some()
            && matches!(tokio::time::timeout(limit, node.reads.read_barrier()).await, Ok(Ok(())))
    };
    let (view, serves_reads) = tokio::join!(view(health, limit), read);
    let header = Some(ResponseHeader {
        cluster_id: node.local.cluster_id(),
        member_id: node.local.member_id(),
        revision: health.reader.revision(),
        ..ResponseHeader::default()
    });
    let own = &view.members[0];
    let url = own.member.as_ref().and_then(|member| member.client_ur_ls.first());
    let endpoint = url.unwrap_or(&config.name);
    let mut response = Response::missing(endpoint, &Missing::because("only etcdctl checks this"));
    let members = health.reader.members().into_iter().map(listing::to_inspected).collect();
    response.seen.status = Ok(StatusResponse { header, ..own.status.clone().unwrap_or_default() });
    response.seen.list = Ok(MemberListResponse { header, members });
    response.seen.serves_reads = Ok(serves_reads);
    (response.member_id, response.view) = (Some(node.local.member_id()), Ok(view));

    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
    let facts = retcd_health::merge(Request { now, ..Request::default() }, &[response], None);
    let verdict = pb::HealthResponse {
        report_json: retcd_health::examine(&facts).to_json(&facts).to_string(),
        ..Default::default()
    };
    Ok(Answer::message(HeaderKind::Full { revision: health.reader.revision() }, &verdict))
}

/// With a `limit` of zero the other members are not asked.
async fn view(health: &Health, limit: Duration) -> pb::ConditionsResponse {
    let mut view = pb::ConditionsResponse::default();
    view.members.push(member_states::own(health).await);
    if !limit.is_zero() {
        view.members.extend(member_states::of_others(health, limit).await);
    }
    let members = health.reader.members();
    let ids = |kind| members.iter().filter(|it| it.kind == kind).map(|it| it.id).collect();
    (view.observers, view.arbiters) = (ids(MemberKind::Observer), ids(MemberKind::Arbiter));
    view
}

fn host_settings(health: &Health) -> pb::HostSettings {
    let config = &health.config;
    // An empty path stays empty.
    let absolute =
        |path: &Path| std::path::absolute(path).unwrap_or_default().display().to_string();
    pb::HostSettings {
        data_dir: absolute(&config.data_dir),
        wal_dir: config.wal_dir.as_deref().map_or_default(absolute),
        encryption_key_file: absolute(config.encryption.key_file.as_ref()),
        joins: !config.joining.urls.is_empty(),
    }
}
