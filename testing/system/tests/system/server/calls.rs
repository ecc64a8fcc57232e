//! Calls to the members of a cluster that several tests make.

use std::time::Duration;

use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::{MoveLeaderRequest, RangeRequest};
use retcd_client::Get;
use retcd_testkit::wait::{Deadline, ensure, until};
use retcd_testkit::{CLUSTER_TIMEOUT, Cluster, Tool};
use tonic::{Response, Status};

/// The time limit of one call, before it is repeated.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Awaits the response to a call, for at most [`CALL_TIMEOUT`].
pub(super) async fn with_timeout<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(response) => response.map(Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("no response in time")),
    }
}

/// Waits until a member has applied the write of a key, and so has all earlier entries in its log.
pub(super) async fn wait_for_key(cluster: &Cluster, slot: usize, key: &str) {
    let request = RangeRequest::from(Get::key(key).serializable());
    until(CLUSTER_TIMEOUT, async || {
        let response =
            with_timeout(KvClient::new(cluster.channel(slot)).range(request.clone())).await;
        let state = format!("member {slot} does not receive {key}: {response:?}");
        ensure(response.is_ok_and(|response| response.count == 1), &state)
    })
    .await;
}

/// Moves the leadership to a member. Tries again if the leader changes meanwhile.
pub(super) async fn make_leader(cluster: &mut Cluster, slot: usize) {
    let deadline = Deadline::after(CLUSTER_TIMEOUT);
    loop {
        let leader = cluster.leader().await;
        if leader == slot {
            return;
        }
        let request = MoveLeaderRequest { target_id: cluster.id(slot) };
        let moved =
            with_timeout(MaintenanceClient::new(cluster.channel(leader)).move_leader(request))
                .await;
        deadline
            .check(&format!("member {slot} does not lead: {moved:?}\n{}", cluster.last_lines()));
    }
}

/// The hash of all keys at one member. The linearizable get before it makes the member apply all earlier writes.
pub(super) fn hash_kv(tool: &Tool) -> String {
    tool.expect(&["get", "key"]);
    // The endpoint comes first.
    let hashes = tool.expect(&["endpoint", "hashkv"]);
    hashes.trim().split(", ").nth(1).expect("the line has a hash").to_owned()
}
