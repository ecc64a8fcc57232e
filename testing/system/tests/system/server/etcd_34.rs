//! A member converts the data of etcd 3.4 only when it knows that no quorum still runs that version.

use retcd_storage::data_dir::{Layout, is_bbolt};
use retcd_testkit::{
    CLUSTER_TIMEOUT, Cluster, Plan, Process, TIMEOUT, clean_command, etcd_34, http, server_binary,
};

const WAITING: &str = "waits until a quorum confirms";

#[tokio::test]
async fn a_member_waits_for_the_versions_of_silent_members() {
    let Some(etcd) = etcd_34() else { return };
    let mut cluster = Cluster::start(Plan::three_of(&etcd)).await;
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

#[tokio::test]
async fn members_migrate_together_without_the_flags_of_a_first_start() {
    let Some(etcd) = etcd_34() else { return };
    let mut cluster = Cluster::start(Plan::three_of(&etcd)).await;
    for slot in 0..3 {
        cluster.stop(slot).await;
    }
    let start = |slot| {
        let flags = cluster.flags(slot);
        let mut command = clean_command(&server_binary());
        command.arg("--data-dir").arg(&flags.data_dir).args(["--name", &flags.name]);
        command.args(["--listen-peer-urls", &flags.listen_peer_url]);
        command.args(["--listen-client-urls", &flags.client_url]);
        Process::spawn(command.args(["--advertise-client-urls", &flags.client_url]))
    };
    // The third host accepts connections and never answers, so the other two need each other.
    let silent = cluster.flags(2).listen_peer_url;
    let _silent = std::net::TcpListener::bind(silent.trim_start_matches("http://")).unwrap();
    let mut first = start(0);
    first.expect(WAITING, CLUSTER_TIMEOUT);
    let _second = start(1);
    first.expect("ready to serve client requests", CLUSTER_TIMEOUT);
}
