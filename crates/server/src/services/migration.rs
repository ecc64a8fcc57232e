//! The state of a migration from etcd: whether a member can be rolled back, and the report of a shadow.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use retcd_api::error::RpcError;
use retcd_api::retcdpb::{MigrationResponse, RollbackState};
use retcd_conversion::{Obstacle, Origin, RollbackFacts, Version};
use retcd_http_server::grpc::Metadata;
use retcd_peer::Minor;
use retcd_storage::data_dir::Layout;
use retcd_storage::fs::{Fs, RealFs};

use super::Services;
use crate::background::held_version;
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

/// Measures the free space in the background, so that no status waits for the disk. Runs until it
/// is dropped.
pub(crate) async fn track_free_space(services: Arc<Services>) {
    let period = Duration::from_secs(if services.config.holds_cluster_version { 1 } else { 60 });
    loop {
        tokio::time::sleep(period).await;
        let dir = services.node.local.profile().layout.snap_dir();
        if let Ok(free) = tokio::task::spawn_blocking(move || free_bytes(&dir)).await {
            services.rollback.free_bytes.store(free, Ordering::Relaxed);
        }
    }
}

/// Says why the rollback is closed although this member holds the cluster version. An alarm is a
/// condition of its own.
pub(super) fn problem(services: &Services) -> Option<String> {
    let is_held = services.config.holds_cluster_version && services.node.local.shadow().is_none();
    let oldest = is_held.then(|| Minor::oldest_allowed(&services.reader))??;
    match check_rollback(services, oldest) {
        Ok((_, None | Some(Obstacle::Alarm(_)))) => None,
        Ok((version, Some(obstacle))) => {
            Some(format!("the rollback to etcd {version} is closed: {obstacle}"))
        }
        Err(error) => Some(format!("the rollback cannot be checked: {error}")),
    }
}

/// Returns the release of a rollback, and the first obstacle. A member that was not converted is
/// tested against the oldest release that may join, with its own settings.
fn check_rollback(
    services: &Services,
    oldest: Minor,
) -> Result<(Version, Option<Obstacle>), String> {
    let Services { config, reader, rollback, .. } = services;
    let origin = rollback.origin.clone()?.unwrap_or_else(|| Origin {
        version: oldest.short_text().parse().unwrap_or(Version::OWN),
        quota_backend_bytes: config.quota_backend_bytes,
        max_learners: config.learners_max(),
    });
    let facts = RollbackFacts::of(reader, rollback.free_bytes.load(Ordering::Relaxed));
    Ok((origin.version, facts.obstacles(&origin).next()))
}

fn rollback(services: &Services) -> Option<RollbackState> {
    let oldest = Minor::oldest_allowed(&services.reader)?;
    let (version, result) = (oldest.short_text(), check_rollback(services, oldest));
    let mut state = RollbackState::default();
    state.is_open = matches!(result, Ok((_, None)));
    state.is_held = services.config.holds_cluster_version;
    let verdict = match result {
        Ok((_, None)) => format!(
            "Rollback of single members is open to etcd {version}, and closed to older releases."
        ),
        Ok((origin, Some(obstacle))) => format!("Rollback to etcd {origin} is closed: {obstacle}."),
        Err(error) => format!("The rollback cannot be checked: {error}."),
    };
    let hold = if state.is_held {
        let level = services.reader.rules_level();
        format!(" The cluster version is held at {version}, and the feature level at {level}.")
    } else if held_version(&services.reader).is_some() {
        format!(
            " The cluster version rises once no member runs etcd {version} or has --hold-cluster-version; this member does not have it."
        )
    } else {
        String::new()
    };
    (state.summary, state.etcd_version) = (verdict + &hold, version);
    Some(state)
}
