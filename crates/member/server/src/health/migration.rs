//! The state of a migration from etcd: whether a member can be rolled back, and the report of a shadow.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use retcd_api::error::RpcError;
use retcd_api::retcdpb::{MigrationResponse, RollbackState};
use retcd_conversion::{Obstacle, Origin, RollbackFacts, Version};
use retcd_http_server::grpc::Metadata;
use retcd_peer::Minor;
use retcd_storage::data_dir::Layout;
use retcd_storage::fs::{Fs, RealFs};

use super::Health;
use crate::calls::{Answer, HeaderKind, guard};
use crate::membership::versions::held_version;

pub(crate) async fn state(health: &Health, metadata: &Metadata) -> Result<Answer, RpcError> {
    guard::require_authenticated(&health.calls, metadata).await?;
    let mut response = MigrationResponse::default();
    match &health.calls.shadow {
        Some(shadow) => response.shadow = Some(shadow.report(&health.reader)),
        None => response.rollback = rollback(health),
    }
    Ok(Answer::message(HeaderKind::Full { revision: health.reader.revision() }, &response))
}

/// What the test of the rollback needs from the disk.
pub(super) struct DiskFacts {
    /// The error is the reason why the record cannot be read.
    origin: Result<Option<Origin>, String>,
    free_bytes: AtomicU64,
}

impl DiskFacts {
    pub(super) fn read(layout: &Layout) -> Self {
        let origin = Origin::load(layout).map_err(|error| error.to_string());
        DiskFacts { origin, free_bytes: free_bytes(&layout.snap_dir()).into() }
    }
}

fn free_bytes(dir: &Path) -> u64 {
    RealFs.free_bytes(dir).unwrap_or(0)
}

/// Measures the free space in the background, so that no status waits for the disk.
pub(crate) async fn track_free_space(health: &Health) {
    let period = Duration::from_secs(if health.config.holds_cluster_version { 1 } else { 60 });
    loop {
        tokio::time::sleep(period).await;
        let dir = health.node.local.profile().layout.snap_dir();
        if let Ok(free) = tokio::task::spawn_blocking(move || free_bytes(&dir)).await {
            health.rollback.free_bytes.store(free, Ordering::Relaxed);
        }
    }
}

/// Says why the rollback is closed although this member holds the cluster version. An alarm is a
/// condition of its own.
pub(super) fn problem(health: &Health) -> Option<String> {
    let is_held = health.config.holds_cluster_version && !health.node.local.is_shadow();
    let oldest = is_held.then(|| Minor::oldest_allowed(&health.reader))??;
    match check_rollback(health, oldest) {
        Ok((_, None | Some(Obstacle::Alarm(_)))) => None,
        Ok((version, Some(obstacle))) => {
            Some(format!("the rollback to etcd {version} is closed: {obstacle}"))
        }
        Err(error) => Some(format!("the rollback cannot be checked: {error}")),
    }
}

/// Returns the release of a rollback, and the first obstacle. A member that was not converted is
/// tested against the oldest release that may join, with its own settings.
fn check_rollback(health: &Health, oldest: Minor) -> Result<(Version, Option<Obstacle>), String> {
    let Health { config, reader, rollback, .. } = health;
    let origin = rollback.origin.clone()?.unwrap_or_else(|| Origin {
        version: oldest.short_text().parse().unwrap_or(Version::OWN),
        quota_backend_bytes: config.quota_backend_bytes,
        max_learners: config.learners_max(),
    });
    let facts = RollbackFacts::of(reader, rollback.free_bytes.load(Ordering::Relaxed));
    Ok((origin.version, facts.obstacles(&origin).next()))
}

fn rollback(health: &Health) -> Option<RollbackState> {
    let oldest = Minor::oldest_allowed(&health.reader)?;
    let (version, result) = (oldest.short_text(), check_rollback(health, oldest));
    let mut state = RollbackState {
        is_open: matches!(result, Ok((_, None))),
        is_held: health.config.holds_cluster_version,
        ..Default::default()
    };
    let verdict = match result {
        Ok((_, None)) => format!(
            "Rollback of single members is open to etcd {version}, and closed to older releases."
        ),
        Ok((origin, Some(obstacle))) => format!("Rollback to etcd {origin} is closed: {obstacle}."),
        Err(error) => format!("The rollback cannot be checked: {error}."),
    };
    let hold = if state.is_held {
        let level = health.reader.rules_level();
        format!(" The cluster version is held at {version}, and the feature level at {level}.")
    } else if held_version(&health.reader).is_some() {
        format!(
            " The cluster version rises once no member runs etcd {version} or has --hold-cluster-version; this member does not have it."
        )
    } else {
        String::new()
    };
    (state.summary, state.etcd_version) = (verdict + &hold, version);
    Some(state)
}
