//! A member converts the data of etcd 3.4 only when it knows that no quorum still runs that version.

use retcd_storage::data_dir::{Layout, is_bbolt};
use retcd_testkit::{Cluster, MemberPlan, Plan, TIMEOUT, etcd_34, http, server_binary};

const WAITING: &str = "waits until a quorum confirms";

#[tokio::test]
async fn a_member_waits_for_the_versions_of_silent_members() {
    let Some(etcd) = etcd_34() else { return };
    let mut cluster = Cluster::start(Plan::of(vec![MemberPlan::of(&etcd); 3])).await;
    let has_version = |endpoint: String| http::get(&endpoint, "/version").body.contains("\"3.4.0");
    cluster.until("the cluster has a version", async |it| has_version(it.endpoint(0))).await;

    cluster.stop(0).await;
    cluster.pause(1);
    cluster.pause(2);
    cluster.start_again_as(0, &server_binary());
    cluster.process(0).expect(WAITING, TIMEOUT);
    cluster.resume(1);
    cluster.process(0).expect("runs etcd 3.4", TIMEOUT);
    assert_eq!(cluster.process(0).wait(TIMEOUT).code(), Some(1));
    assert!(is_bbolt(&Layout::new(cluster.data_dir(0), None).backend_path()).unwrap());

    // Two waiting members are a quorum.
    cluster.kill(0);
    cluster.kill(1);
    cluster.start_again(0);
    cluster.process(0).expect(WAITING, TIMEOUT);
    cluster.start_again_as(1, &server_binary());
    cluster.leader().await;
}
