//! The comparison of the members' keys, leases, users and roles.

use retcd_api::etcdserverpb as pb;
use similar::TextDiff;
use tonic::Status;

use super::grpc::Caller;

/// Returns the common revision, or a description of the difference.
pub(super) async fn compare(roots: &[Caller]) -> Result<i64, String> {
    let mut states = Vec::new();
    for (slot, root) in roots.iter().enumerate() {
        states.push(read(root).await.map_err(|status| format!("member {slot}: {status}"))?);
    }
    let (revision, first) = &states[0];
    match states.iter().find(|(_, other)| other != first) {
        Some((_, other)) => Err(TextDiff::from_lines(first, other).unified_diff().to_string()),
        None => Ok(*revision),
    }
}

/// The revision and the state of one member, with a line per item.
async fn read(root: &Caller) -> Result<(i64, String), Status> {
    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let keys: pb::RangeResponse = root.call("KV/Range", &all).await?;
    let revision = keys.header.unwrap().revision;
    let auth: pb::AuthStatusResponse = root.call("Auth/AuthStatus", &()).await?;
    let mut lines = vec![format!("revision {revision}, auth revision {}", auth.auth_revision)];
    lines.extend(keys.kvs.iter().map(|it| format!("{it:?}")));
    let leases: pb::LeaseLeasesResponse = root.call("Lease/LeaseLeases", &()).await?;
    lines.extend(leases.leases.iter().map(|it| format!("lease {}", it.id)));
    for name in root.call::<pb::AuthUserListResponse>("Auth/UserList", &()).await?.users {
        let get = pb::AuthUserGetRequest { name };
        let user: pb::AuthUserGetResponse = root.call("Auth/UserGet", &get).await?;
        let logs_in = root.new_token(&get.name).await.is_ok();
        lines.push(format!("user {}: {:?}, logs in: {logs_in}", get.name, user.roles));
    }
    let roles: pb::AuthRoleListResponse = root.call("Auth/RoleList", &()).await?;
    // Releases differ in what they print for the root role.
    for role in roles.roles.into_iter().filter(|it| it != "root") {
        let get = pb::AuthRoleGetRequest { role };
        let role: pb::AuthRoleGetResponse = root.call("Auth/RoleGet", &get).await?;
        lines.push(format!("role {}: {:?}", get.role, role.perm));
    }
    let alarms: pb::AlarmResponse = root.call("Maintenance/Alarm", &()).await?;
    if !alarms.alarms.is_empty() {
        return Err(Status::data_loss(format!("{:?}", alarms.alarms)));
    }
    lines.sort();
    Ok((revision, lines.join("\n")))
}
