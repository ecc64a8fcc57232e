//! This member's response to `Maintenance.Status`.

use retcd_api::{ETCD_VERSION, etcdserverpb as pb};
use retcd_health::condition::status_error;

use super::{Health, conditions};

pub(crate) async fn own(health: &Health) -> pb::StatusResponse {
    let status = health.node.status.summary();
    health.node.database.storage().measure().await;
    let size = health.reader.size();
    let downgrade = health.reader.downgrade();
    let errors = conditions::current(health).iter().filter_map(status_error).collect();
    pb::StatusResponse {
        header: None,
        version: ETCD_VERSION.to_owned(),
        db_size: size.total_bytes.cast_signed(),
        leader: status.leader.unwrap_or_default(),
        raft_index: status.committed,
        raft_term: status.term,
        raft_applied_index: health.reader.applied_index(),
        errors,
        db_size_in_use: size.in_use_bytes.cast_signed(),
        is_learner: status.is_learner,
        storage_version: health.reader.cluster_version().unwrap_or_default(),
        db_size_quota: health.config.quota_backend_bytes.map_or(-1, u64::cast_signed),
        downgrade_info: Some(pb::DowngradeInfo {
            enabled: downgrade.is_enabled,
            target_version: downgrade.target_version,
        }),
    }
}
