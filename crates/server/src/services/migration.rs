//! The state of a migration from etcd: whether a member can be rolled back, and the report of a shadow.

use retcd_api::error::RpcError;
use retcd_api::retcdpb::{MigrationResponse, RollbackState};
use retcd_http_server::grpc::Metadata;
use retcd_peer::Minor;

use super::Services;
use crate::calls::{Answer, HeaderKind, guard};

pub(super) async fn state(services: &Services, metadata: &Metadata) -> Result<Answer, RpcError> {
    guard::require_authenticated(&services.calls, metadata).await?;
    let mut response = MigrationResponse::default();
    match services.node.local.shadow() {
        Some(shadow) => response.shadow = Some(shadow.report(&services.reader)),
        None => response.rollback = rollback(services),
    }
    Ok(Answer::message(HeaderKind::Full { revision: services.reader.revision() }, &response))
}

fn rollback(services: &Services) -> Option<RollbackState> {
    let oldest = Minor::oldest_allowed(&services.reader)?;
    let (version, obstacle) = (oldest.short_text(), obstacle(services));
    let mut state = RollbackState::default();
    state.is_open = obstacle.is_none();
    state.is_held = services.config.holds_cluster_version;
    let verdict = match obstacle {
        Some(obstacle) => {
            format!("Rollback to etcd is closed until you remove the cluster's {obstacle}.")
        }
        None => format!(
            "Rollback of single members is open to etcd {version}, and closed to older releases."
        ),
    };
    let hold = if state.is_held {
        let level = services.reader.rules_level();
        format!(" The cluster version is held at {version}, and the feature level at {level}.")
    } else if oldest < Minor::own() && !services.reader.downgrade().is_enabled {
        format!(
            " The cluster version rises once no member runs etcd {version} or has --hold-cluster-version; this member does not have it."
        )
    } else {
        String::new()
    };
    (state.summary, state.etcd_version) = (verdict + &hold, version);
    Some(state)
}

/// A feature in use for which `etcdutl export` refuses a member.
fn obstacle(Services { reader, .. }: &Services) -> Option<&'static str> {
    let members = reader.members();
    if members.iter().any(|member| !member.kind.is_full()) {
        return Some("observers and arbiters");
    }
    let limits = reader.limits().stored().limits;
    let has_capacity =
        limits.iter().filter_map(|it| it.allowed).any(|it| it.keys > 0 || it.bytes > 0);
    (has_capacity && members.len() > 1 && !reader.downgrade().is_enabled)
        .then_some("limits of keys and bytes")
}
