//! `-w table`, and the rows that tables and simple lines share.

use retcd_api::etcdserverpb::{HashKvResponse, MemberListResponse};

use super::{EndpointStatus, FromEndpoint, Health, Kinds, Output, Reply, unsupported};
use retcd_command_line::Failure;
use retcd_command_line::table::draw;
use retcd_command_line::units::{percent_not_in_use, size};
use retcd_go_format::duration;

const MEMBERS: [&str; 6] = ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
const HEALTH: [&str; 4] = ["ENDPOINT", "HEALTH", "TOOK", "ERROR"];
const HASH_KV: [&str; 3] = ["ENDPOINT", "HASH", "HASH REVISION"];

/// The columns of `endpoint status`, for its help as well.
macro_rules! status_columns {
    () => {
        "endpoint, ID, version, storage version, db size, in use, percentage not in use, quota, is leader, is learner, \
         raft term, raft index, raft applied index, errors, downgrade target version, downgrade enabled"
    };
}
pub(crate) use status_columns;

pub(super) fn render(reply: &Reply<'_>) -> Result<Output, Failure> {
    let table = match reply {
        Reply::MemberList(reply, kinds) => draw_with_kinds(&MEMBERS, member_rows(reply, kinds)),
        Reply::EndpointHealth(all) => draw(&HEALTH, &health_rows(all)),
        Reply::EndpointStatus(all) => draw_status(all),
        Reply::EndpointHashKv(all) => draw(&HASH_KV, &hash_kv_rows(all)),
        Reply::Put(_)
        | Reply::Range(_)
        | Reply::DeleteRange(_)
        | Reply::Txn(_)
        | Reply::Watch(_)
        | Reply::LeaseGrant(_)
        | Reply::LeaseRevoke(..)
        | Reply::LeaseKeepAlive(_)
        | Reply::LeaseTimeToLive(..)
        | Reply::LeaseLeases(_)
        | Reply::MemberAdd(..)
        | Reply::MemberChange(_)
        | Reply::MoveLeader(_)
        | Reply::Downgrade(..)
        | Reply::Alarm(_)
        | Reply::Done(_)
        | Reply::RoleGet(..)
        | Reply::RoleList(_)
        | Reply::UserGet(..)
        | Reply::UserList(_)
        | Reply::AuthStatus(_) => return Err(unsupported("table")),
    };
    Ok(Output { out: table.into_bytes(), err: Vec::new() })
}

/// Adds the kind of its member to a row, if the cluster has several.
fn with_kind<const N: usize>(row: [String; N], kind: Option<&str>) -> Vec<String> {
    row.into_iter().chain(kind.map(str::to_owned)).collect()
}

/// The last column is there only if a row has it.
fn draw_with_kinds(header: &[&str], mut rows: Vec<Vec<String>>) -> String {
    let mut header = header.to_vec();
    if rows.iter().any(|row| row.len() > header.len()) {
        header.push("KIND");
    }
    for row in &mut rows {
        row.resize(header.len(), String::new());
    }
    draw(&header, &rows)
}

pub(super) fn member_rows(reply: &MemberListResponse, kinds: &Kinds) -> Vec<Vec<String>> {
    let row = |member: &retcd_api::etcdserverpb::Member| {
        [
            format!("{:x}", member.id),
            if member.name.is_empty() { "unstarted" } else { "started" }.to_owned(),
            member.name.clone(),
            member.peer_ur_ls.join(","),
            member.client_ur_ls.join(","),
            member.is_learner.to_string(),
        ]
    };
    reply.members.iter().map(|member| with_kind(row(member), kinds.of(member.id))).collect()
}

fn health_rows(all: &[Health]) -> Vec<[String; 4]> {
    let row = |health: &Health| {
        [
            health.endpoint.clone(),
            health.error.is_none().to_string(),
            duration::format(health.took),
            health.error.clone().unwrap_or_default(),
        ]
    };
    all.iter().map(row).collect()
}

fn draw_status(all: &[EndpointStatus]) -> String {
    let names = status_columns!().to_uppercase();
    draw_with_kinds(&names.split(", ").collect::<Vec<_>>(), status_rows(all))
}

pub(super) fn status_rows(all: &[EndpointStatus]) -> Vec<Vec<String>> {
    let row = |status: &EndpointStatus| {
        let reply = &status.reply;
        let id = reply.header.map_or(0, |header| header.member_id);
        let downgrade = reply.downgrade_info.clone().unwrap_or_default();
        [
            status.endpoint.clone(),
            format!("{id:x}"),
            reply.version.clone(),
            reply.storage_version.clone(),
            size(reply.db_size),
            size(reply.db_size_in_use),
            percent_not_in_use(reply.db_size, reply.db_size_in_use),
            size(reply.db_size_quota),
            (id != 0 && reply.leader == id).to_string(),
            reply.is_learner.to_string(),
            reply.raft_term.to_string(),
            reply.raft_index.to_string(),
            reply.raft_applied_index.to_string(),
            status.errors_and_notices(),
            downgrade.target_version,
            downgrade.enabled.to_string(),
        ]
    };
    all.iter().map(|status| with_kind(row(status), status.kind)).collect()
}

pub(super) fn hash_kv_rows(all: &[FromEndpoint<HashKvResponse>]) -> Vec<[String; 3]> {
    let row = |hash: &FromEndpoint<HashKvResponse>| {
        [hash.endpoint.clone(), hash.reply.hash.to_string(), hash.reply.hash_revision.to_string()]
    };
    all.iter().map(row).collect()
}
