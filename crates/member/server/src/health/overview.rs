//! `Inspection.Overview`: the state, release and load of this member, or of all members, which it asks at their peer URLs.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use retcd_api::RETCD_VERSION;
use retcd_api::error::RpcError;
use retcd_api::retcdpb::{MemberOverview, OverviewRequest};
use retcd_http_server::grpc::Metadata;
use retcd_peer::client::Client;
use retcd_state_machine::cluster::Member;

use super::{Health, member_states};
use crate::backup::BackupStatus;
use crate::calls::{Answer, HeaderKind, decode, guard};
use crate::membership::listing;
use crate::node::Membership;

pub(crate) async fn overview(
    health: &Health,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let mut request: OverviewRequest = decode(message)?;
    if request.clients {
        guard::require_administrator(&health.calls, metadata).await?;
    } else {
        guard::require_authenticated(&health.calls, metadata).await?;
    }
    if request.time_ms == 0 {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        request.time_ms = i64::try_from(now.as_millis()).unwrap_or(i64::MAX);
    }
    let mut forwarded = request.clone();
    forwarded.distributions = true;

    let own_id = health.node.local.member_id();
    let listed = health.reader.members().into_iter().filter(|it| !request.local && it.id != own_id);
    let mut requests = tokio::task::JoinSet::new();
    for member in listed {
        let (membership, request) = (health.node.membership.clone(), forwarded.clone());
        let limit = health.config.peer_timeout().min(health.config.election_timeout * 2);
        requests.spawn(async move {
            let mut overview = fetch(&membership, &member, &request, limit).await;
            overview.state.get_or_insert_default().member = Some(listing::to_inspected(member));
            overview
        });
    }
    let mut members = vec![own(health, forwarded).await?];
    members.extend(requests.join_all().await);
    members.sort_by_key(|overview| Some(overview.state.as_ref()?.member.as_ref()?.id));
    let response = off_thread(health, move || retcd_load::combine(&request, members)).await?;
    Ok(Answer::message(HeaderKind::Full { revision: health.reader.revision() }, &response))
}

/// This member's overview. May be called on the background runtime.
pub(crate) async fn own(
    health: &Health,
    request: OverviewRequest,
) -> Result<MemberOverview, RpcError> {
    let mut overview = MemberOverview {
        state: Some(member_states::own(health).await),
        release: format!("retcd {RETCD_VERSION}"),
        backup: health.backup.as_ref().map(BackupStatus::state),
        encryption: Some(health.encryption.state()),
        ..Default::default()
    };
    let (load, reader, metrics) =
        (health.calls.load.clone(), health.reader.clone(), health.node.local.metrics().clone());
    off_thread(health, move || {
        // Other pages show the number of keys, too, so it must not be that of the last sample.
        metrics.mvcc_keys_total.set_count(reader.census().live_versions);
        load.report(&request, &metrics, &mut overview);
        overview
    })
    .await
}

/// Runs work of some milliseconds where it delays no other call, one at a time.
async fn off_thread<T: Send + 'static>(
    health: &Health,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RpcError> {
    let permit = health.reporting.clone().acquire_owned().await.map_err(|_| RpcError::Stopped)?;
    let done = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    done.await.map_err(|_| RpcError::Stopped)
}

/// Another member's overview. A failure is returned in the `error` of its state.
async fn fetch(
    membership: &Membership,
    member: &Member,
    request: &OverviewRequest,
    limit: Duration,
) -> MemberOverview {
    let (other, network) = (membership.client_of(member), membership.network());
    let answer =
        other.ask(limit, |client| client.overview(request, network.credential(client.url)));
    let mut overview = MemberOverview::default();
    let error = match answer.await {
        Ok(Some(answer)) => return answer,
        Ok(None) => match other.ask(limit, Client::version).await {
            Ok(version) => {
                overview.release = format!("etcd {}", version.etcdserver);
                overview.load_error = "only etcdctl console can read its metrics".into();
                retcd_load::ETCD_MEMBER.to_owned()
            }
            Err(error) => error.to_string(),
        },
        Err(error) => error.to_string(),
    };
    MemberOverview { state: Some(member_states::failed(error)), ..overview }
}
