//! The inspection service: the contents of the store, the feature level and the kinds of members.

use bytes::Bytes;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::DeleteRangeRequest;
use retcd_api::retcdpb as pb;
use retcd_client::prefix_range;
use retcd_http_server::grpc::Metadata;
use retcd_state_machine::Reader;
use retcd_state_machine::auth::{Action, Identity};
use retcd_state_machine::cluster::MemberKind;
use retcd_state_machine::rules::NEWEST_LEVEL;

use super::Services;
use crate::calls::metering::{ResponseMeters, admit_read};
use crate::calls::{Answer, HeaderKind, decode, guard};

pub(super) async fn children(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::ChildrenRequest = decode(message)?;
    let (caller, meters) = admit_prefix(services, metadata, &request.prefix).await?;
    let is_long = services.reader.is_long_children(&request);
    let read = move |reader: &Reader| reader.children(&request);
    let children = services.large_answers.run(&services.reader, is_long, read).await?;
    guard::check_auth_revision(&services.calls, caller.as_ref())?;
    Ok(meters.counted(&services.calls, answer(services, &children)))
}

pub(super) async fn usage(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::UsageRequest = decode(message)?;
    let (caller, meters) = admit_prefix(services, metadata, &request.prefix).await?;
    let is_long = services.reader.is_long_usage(&request);
    let read = move |reader: &Reader| reader.usage(&request);
    let usage = services.large_answers.run(&services.reader, is_long, read).await?;
    guard::check_auth_revision(&services.calls, caller.as_ref())?;
    Ok(meters.counted(&services.calls, answer(services, &usage)))
}

pub(super) async fn search(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::SearchRequest = decode(message)?;
    let (caller, meters) = admit_prefix(services, metadata, &request.prefix).await?;
    let read = move |reader: &Reader| reader.search(&request);
    let found = services.large_answers.run(&services.reader, true, read).await?;
    guard::check_auth_revision(&services.calls, caller.as_ref())?;
    Ok(meters.counted(&services.calls, answer(services, &found)))
}

pub(super) async fn history(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::HistoryRequest = decode(message)?;
    let read = Action::Read { key: &request.key, range_end: b"" };
    let (caller, meters) = admit_read(&services.calls, metadata, read).await?;
    let shows_authors = may_write(services, caller.as_ref(), request.key.clone(), Bytes::new());
    let reader = services.reader.clone();
    let mut history =
        services.node.disk_reads.run_in_time(move || reader.history(&request)).await?;
    guard::check_auth_revision(&services.calls, caller.as_ref())?;
    history.stamps.iter_mut().filter(|_| !shows_authors).for_each(hide_author);
    Ok(meters.counted(&services.calls, answer(services, &history)))
}

pub(super) async fn changes(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::ChangesRequest = decode(message)?;
    let (caller, meters) = admit_prefix(services, metadata, &request.prefix).await?;
    if request.max_revision > services.reader.revision() {
        services.calls.reads.read_barrier().await?;
    }
    let (key, range_end) = prefix_range(request.prefix.to_vec());
    let shows_authors = may_write(services, caller.as_ref(), key.into(), range_end.into());
    let read = move |reader: &Reader| reader.changes(&request);
    let changes = services.large_answers.run(&services.reader, true, read).await?;
    guard::check_auth_revision(&services.calls, caller.as_ref())?;
    let mut changes = changes.map_err(|error| services.node.failures.read_error(error))?;
    // The compacted revision may be about other keys.
    let is_hidden = |it: &&mut pb::Stamp| !shows_authors || it.revision == changes.compact_revision;
    changes.stamps.iter_mut().filter(is_hidden).for_each(hide_author);
    Ok(meters.counted(&services.calls, answer(services, &changes)))
}

pub(super) async fn locks(
    services: &Services,
    metadata: &Metadata,
    message: Bytes,
) -> Result<Answer, RpcError> {
    let request: pb::LocksRequest = decode(message)?;
    let (caller, meters) = admit_prefix(services, metadata, &request.prefix).await?;
    let read = move |reader: &Reader| reader.locks(&request);
    let locks = services.large_answers.run(&services.reader, true, read).await?;
    guard::check_auth_revision(&services.calls, caller.as_ref())?;
    let mut locks = locks.map_err(|error| services.node.failures.read_error(error))?;
    for lock in &mut locks.locks {
        // The stamps are those of different keys in the queue.
        let (key, range_end) = prefix_range([&lock.name[..], b"/"].concat());
        if !may_write(services, caller.as_ref(), key.into(), range_end.into()) {
            lock.holder.iter_mut().chain(&mut lock.since).for_each(hide_author);
        }
    }
    Ok(meters.counted(&services.calls, answer(services, &locks)))
}

pub(super) async fn rules(services: &Services, metadata: &Metadata) -> Result<Answer, RpcError> {
    guard::require_authenticated(&services.calls, metadata).await?;
    let level = services.reader.rules_level();
    Ok(answer(services, &pb::RulesResponse { header: None, level, newest_level: NEWEST_LEVEL }))
}

pub(super) async fn kinds(services: &Services, metadata: &Metadata) -> Result<Answer, RpcError> {
    guard::require_authenticated(&services.calls, metadata).await?;
    let members = services.reader.members();
    let ids = |kind| members.iter().filter(|it| it.kind == kind).map(|it| it.id).collect();
    let (observers, arbiters) = (ids(MemberKind::Observer), ids(MemberKind::Arbiter));
    Ok(answer(services, &pb::KindsResponse { header: None, observers, arbiters }))
}

/// Only those who may write keys learn the names and addresses of their other writers.
fn may_write(services: &Services, caller: Option<&Identity>, key: Bytes, range_end: Bytes) -> bool {
    let write = DeleteRangeRequest { key, range_end, prev_kv: false };
    services.reader.permit(caller, Action::DeleteRange(&write)).is_ok()
}

fn hide_author(stamp: &mut pb::Stamp) {
    if stamp.kind() != pb::stamp::Kind::LeaseExpiry {
        *stamp =
            pb::Stamp { revision: stamp.revision, time_ms: stamp.time_ms, ..Default::default() };
    }
}

async fn admit_prefix(
    services: &Services,
    metadata: &Metadata,
    prefix: &[u8],
) -> Result<(Option<Identity>, ResponseMeters), RpcError> {
    let (key, range_end) = prefix_range(prefix.to_vec());
    let read = Action::Read { key: &key, range_end: &range_end };
    admit_read(&services.calls, metadata, read).await
}

fn answer(services: &Services, message: &impl prost::Message) -> Answer {
    Answer::message(HeaderKind::Full { revision: services.reader.revision() }, message)
}
