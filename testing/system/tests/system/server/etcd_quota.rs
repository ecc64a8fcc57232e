//! Beside etcd members, retcd causes no NOSPACE alarm that follows from its own storage format.

use retcd_api::etcdserverpb::PutRequest;
use retcd_testkit::fixture::{client_of, etcdctl_of};

use retcd_client::Put;
use retcd_testkit::wait::{ensure, until};
use retcd_testkit::{
    CLUSTER_TIMEOUT, Cluster, Fault, MemberPlan, Plan, Process, Server, TIMEOUT, http, real_etcd,
};

use crate::fixture::put;

const CONDITION: &str = r#"retcd_member_condition{code="QUOTA_EXCEEDED",severity="WARNING"}"#;

async fn fill(cluster: &Cluster, slot: usize, count: usize, bytes: usize) {
    let client = client_of(cluster, slot);
    for number in 0..count {
        client.put(Put::new(format!("big/{number}"), vec![b'x'; bytes])).await.unwrap();
    }
}

/// With the hold, a new member would replay the log instead of getting a snapshot.
#[tokio::test]
async fn an_etcd_member_gets_no_data_beyond_its_quota_unless_the_quorum_needs_it() {
    let Some(etcd) = real_etcd().map(|dir| dir.join("etcd")) else { return };
    let quota = format!("--quota-backend-bytes={}", 256 << 20);
    let args = [&*quota, "--unsafe-no-fsync", "--hold-cluster-version", "--max-wals=0"];
    let mut cluster = Cluster::start(Plan::new(1).with_args(&args)).await;
    fill(&cluster, 0, 2700, 100 << 10).await;
    let (etcdctl, first) = (etcdctl_of(&cluster, 0), cluster.flags(0).cluster_entry());
    let start = |server: &Server, kind: &[&str]| {
        let url = &server.flags.advertised_peer_url;
        let added =
            etcdctl.expect(&[&["member", "add", "etcd", "--peer-urls", url], kind].concat());
        let mut command = server.flags.command(&etcd);
        command.arg(format!("--initial-cluster={first},{}", server.flags.cluster_entry()));
        command.args([&*quota, "--initial-cluster-state=existing", "--unsafe-no-fsync"]);
        (added.split_whitespace().nth(1).unwrap().to_owned(), Process::spawn(&mut command))
    };

    let [learner, voter] = ["etcd"; 2].map(Server::new);
    let (id, _process) = start(&learner, &["--learner"]);
    cluster.process(0).expect(&format!("is not sent to etcd member {id}"), CLUSTER_TIMEOUT);
    assert_eq!(http::metric(&cluster.endpoint(0), CONDITION), 1);
    client_of(&cluster, 0).put(put("k", "v")).await.unwrap();
    etcdctl.expect(&["member", "remove", &id]);
    assert!(!http::get(&cluster.endpoint(0), "/metrics").body.contains(CONDITION));

    let _process = start(&voter, &[]);
    cluster.process(0).expect("sending it, because the quorum needs that member", CLUSTER_TIMEOUT);
}

#[tokio::test]
async fn a_running_etcd_member_is_asked_for_its_quota() {
    let Some(etcd) = real_etcd().map(|dir| MemberPlan::of(&dir.join("etcd"))) else { return };
    let args = ["--snapshot-catchup-entries=1"];
    let mut cluster = Cluster::start(Plan::new(1).with_args(&args).with_links()).await;
    let learner = cluster.add(etcd.with_args(&["--quota-backend-bytes=2000000"]), true).await;
    // For a while after it has sent a snapshot, a leader keeps all later entries in memory.
    cluster.restart(0).await;
    cluster.links().between(&[0], &[learner], Fault::Refused);
    fill(&cluster, 0, 100, 40 << 10).await;
    cluster.links().heal();
    cluster.process(0).expect("but has a quota of 2000000", TIMEOUT);
    client_of(&cluster, 0).put(put("k", "v")).await.unwrap();
}

#[tokio::test]
async fn an_etcd_member_does_not_replay_compacted_history_beyond_its_quota() {
    let Some(etcd) = real_etcd().map(|dir| MemberPlan::of(&dir.join("etcd"))) else { return };
    let args = ["--snapshot-catchup-entries=1"];
    let mut cluster = Cluster::start(Plan::new(1).with_args(&args).with_links()).await;
    let learner = cluster.add(etcd.with_args(&["--quota-backend-bytes=3000000"]), true).await;
    cluster.restart(0).await;
    cluster.links().between(&[0], &[learner], Fault::Refused);
    for _ in 0..100 {
        fill(&cluster, 0, 1, 40 << 10).await;
    }
    etcdctl_of(&cluster, 0).expect(&["compaction", "--physical", "101"]);
    cluster.links().heal();
    cluster.process(learner).expect("applied snapshot", CLUSTER_TIMEOUT);
}

/// Each value takes a whole page of LMDB, twice its size.
#[tokio::test]
async fn a_larger_file_than_etcds_is_a_warning_instead_of_an_alarm() {
    let Some(etcd) = real_etcd().map(|dir| MemberPlan::of(&dir.join("etcd"))) else { return };
    let ours = MemberPlan::new().with_args(&["--quota-backend-bytes=3000000"]);
    let plan = Plan::of(vec![ours, etcd]).with_args(&["--unsafe-no-fsync"]);
    let mut cluster = Cluster::start(plan).await;
    fill(&cluster, 0, 1100, 2100).await;
    cluster.process(0).expect("this member's database exceeds its quota", CLUSTER_TIMEOUT);
    let client = client_of(&cluster, 0);
    client.put(put("k", "v")).await.unwrap();

    until(CLUSTER_TIMEOUT, async || {
        let large = PutRequest { value: vec![b'x'; 100_000].into(), ..put("k", "") };
        ensure(client.put(large).await.is_err(), "the records do not fill the quota yet")
    })
    .await;
    assert!(etcdctl_of(&cluster, 0).expect(&["alarm", "list"]).contains("NOSPACE"));
}
