//! The status of an etcd member that gives `Status` only to root, as 3.6 does. It is put together
//! from the metrics, the header of a member list, and `/health`.

use retcd_api::etcdserverpb::{ResponseHeader, StatusResponse};
use retcd_client::RpcError;
use retcd_health::metrics::Metrics;

/// The leader in the status of a follower, whose metrics say only that there is one.
pub(crate) const UNNAMED_LEADER: u64 = u64::MAX;
/// Names one active alarm, without a quorum and without a log entry. The metric of alarms cannot be
/// used: it is empty after a restart, and may stay above 0 after a disarm.
pub(super) const HEALTH_PATH: &str = "/health?serializable=true";

/// Returns the ID of the member that has these metrics.
pub(super) fn member_id(metrics: &Metrics) -> Option<u64> {
    u64::from_str_radix(metrics.active("etcd_server_id", "server_id").next()?, 16).ok()
}

/// The status without the header, except for the revision, and without the errors.
pub(super) fn of_metrics(metrics: &Metrics) -> Option<StatusResponse> {
    let number = |name| metrics.integer(name).unwrap_or(0);
    let revision = number("etcd_debugging_mvcc_current_revision");
    Some(StatusResponse {
        header: Some(ResponseHeader { revision, ..ResponseHeader::default() }),
        version: metrics.active("etcd_server_version", "server_version").next()?.to_owned(),
        leader: match (number("etcd_server_is_leader"), number("etcd_server_has_leader")) {
            (1, _) => member_id(metrics)?,
            (_, 1) => UNNAMED_LEADER,
            _ => 0,
        },
        is_learner: number("etcd_server_is_learner") == 1,
        raft_index: number("etcd_server_proposals_committed_total").unsigned_abs(),
        raft_applied_index: number("etcd_server_proposals_applied_total").unsigned_abs(),
        db_size: number("etcd_mvcc_db_total_size_in_bytes"),
        db_size_in_use: number("etcd_mvcc_db_total_size_in_use_in_bytes"),
        db_size_quota: number("etcd_server_quota_backend_bytes"),
        ..StatusResponse::default()
    })
}

/// Completes a status [of the metrics](of_metrics). `health` is the response to [`HEALTH_PATH`].
pub(super) fn complete(
    mut status: StatusResponse,
    header: ResponseHeader,
    health: &str,
) -> Option<StatusResponse> {
    let alarm =
        ["NOSPACE", "CORRUPT"].into_iter().find(|it| health.contains(&format!("ALARM {it}")));
    if alarm.is_none() && !health.contains(r#""health":"true""#) {
        return None;
    }
    status.errors.extend((status.leader == 0).then(|| RpcError::NoLeader.message().to_owned()));
    status.errors.extend(alarm.map(|kind| format!("alarm:{kind}")));
    status.header = Some(ResponseHeader { revision: status.header?.revision, ..header });
    Some(StatusResponse { raft_term: header.raft_term, ..status })
}
