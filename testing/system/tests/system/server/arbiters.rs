//! Two members with keys and an arbiter survive the loss of any one of them.

use std::path::Path;

use retcd_api::etcdserverpb::PutRequest;
use retcd_client::Get;
use retcd_testkit::fixture::{client_of, etcdctl_of};
use retcd_testkit::{
    CLUSTER_TIMEOUT, Cluster, MemberPlan, Plan, Process, Server, TIMEOUT, binary, http,
    server_binary,
};

const ARBITER: usize = 2;
const VALUE: &[u8] = &[b'v'; 500_000];

async fn start() -> Cluster {
    let arbiter = MemberPlan::new().with_args(&["--arbiter", "--arbiter-log-bytes=56000000"]);
    let plan = Plan::of(vec![MemberPlan::new(), MemberPlan::new(), arbiter]);
    Cluster::start(plan.with_args(&["--heartbeat-interval=50", "--election-timeout=500"])).await
}

/// The second member is away while so many megabytes are written, and comes back when the first one is lost.
async fn lose_the_member_that_is_ahead(cluster: &mut Cluster, megabytes: i64) {
    cluster.kill(1);
    cluster.leader().await;
    let client = client_of(cluster, 0);
    for number in 0..2 * megabytes {
        let (key, value) = (format!("k{number}").into(), VALUE.into());
        client.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
    }
    cluster.kill(0);
    cluster.start_again(1);
}

async fn count_keys(cluster: &Cluster, slot: usize) -> i64 {
    client_of(cluster, slot).range(Get::prefix("k").count_only()).await.unwrap().count
}

fn size(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(files) => files.flatten().map(|file| size(&file.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

#[tokio::test]
async fn beyond_the_reach_of_its_log_the_cluster_waits_and_loses_nothing() {
    let mut cluster = start().await;
    lose_the_member_that_is_ahead(&mut cluster, 110).await;
    cluster.until("a small disk", async |it| size(&it.data_dir(ARBITER)) < 100_000_000).await;
    cluster.process(ARBITER).expect("lags by more than the arbiter's log reaches", CLUSTER_TIMEOUT);
    for slot in [1, ARBITER] {
        let has_none =
            async |it: &mut Cluster| it.status(slot).await.is_ok_and(|it| it.leader == 0);
        cluster.until("a status without a leader", has_none).await;
    }
    cluster.start_again(0);
    cluster.leader().await;
    assert_eq!(count_keys(&cluster, 1).await, 220);
}

#[tokio::test]
async fn the_last_copy_is_reported_and_cannot_be_removed() {
    let arbiter = MemberPlan::new().with_args(&["--arbiter"]);
    let plan = Plan::of(vec![MemberPlan::new(), MemberPlan::new(), arbiter]);
    let mut cluster = Cluster::start(plan.with_args(&["--strict-reconfig-check=false"])).await;
    cluster.stop(1).await;
    cluster.process(0).expect("only one copy of the data is left", CLUSTER_TIMEOUT);
    assert_eq!(cluster.status(0).await.unwrap().errors, [""; 0], "the member serves");
    let metrics = http::get(&cluster.endpoint(0), "/metrics").body;
    let id = format!("{:x}", cluster.id(0));
    for line in [
        "retcd_data_copies 1".to_owned(),
        r#"retcd_member_condition{code="ONE_COPY",severity="WARNING"} 1"#.to_owned(),
        format!("retcd_member_needed{{member_id=\"{id}\"}} 1"),
    ] {
        assert!(metrics.lines().any(|it| it == line), "{line}");
    }
    let refused = etcdctl_of(&cluster, 0).run(&["member", "remove", &id]);
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("no other voter has all data"),
        "{refused:?}"
    );

    cluster.start_again(1);
    let copies = async |it: &mut Cluster| {
        let leader = it.leader().await;
        http::get(&it.endpoint(leader), "/metrics").body.contains("\nretcd_data_copies 2\n")
    };
    cluster.until("a second copy", copies).await;
    assert_eq!(cluster.status(0).await.unwrap().errors, [""; 0]);
    // The second copy may still depend on the arbiter's log, which does not count for a removal.
    let removes = async |it: &mut Cluster| {
        let outcome = etcdctl_of(it, 1).run(&["member", "remove", &id]);
        let error = String::from_utf8_lossy(&outcome.stderr);
        assert!(outcome.code == 0 || error.contains("no other voter has all data"), "{error}");
        outcome.code == 0
    };
    cluster.until("the removal", removes).await;
}

#[tokio::test]
async fn etcdutl_recovers_writes_from_the_arbiters_log_and_exports_nothing() {
    let mut cluster = start().await;
    cluster.stop(1).await;
    cluster.leader().await;
    let etcdctl = etcdctl_of(&cluster, 0);
    etcdctl.expect(&["put", "key", "value"]);
    cluster.stop(0).await;
    cluster.kill(ARBITER);
    let new = tempfile::tempdir().unwrap();

    let mut export = std::process::Command::new(binary("etcdutl"));
    export.args(["export", "--data-dir"]).arg(cluster.data_dir(0));
    let export = export.arg("--output-dir").arg(new.path().join("etcd")).output().unwrap();
    assert!(String::from_utf8_lossy(&export.stderr).contains("is an arbiter"), "{export:?}");
    assert!(!export.status.success());

    let mut recover = std::process::Command::new(binary("etcdutl"));
    recover.arg("recover").args([ARBITER, 1].map(|slot| cluster.data_dir(slot)));
    let recover = recover.arg("--data-dir").arg(new.path().join("new")).output().unwrap();
    assert!(String::from_utf8_lossy(&recover.stdout).contains("nothing is missing"), "{recover:?}");
    std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
    std::fs::rename(new.path().join("new"), cluster.data_dir(0)).unwrap();
    cluster.start_again(0);
    cluster.process(0).expect("ready to serve client requests", CLUSTER_TIMEOUT);
    assert_eq!(count_keys(&cluster, 0).await, 1);
}

#[tokio::test]
async fn an_arbiter_has_no_keys_and_says_so() {
    let mut cluster = start().await;
    let leader = cluster.leader().await;
    let (etcdctl, arbiter) = (etcdctl_of(&cluster, leader), etcdctl_of(&cluster, ARBITER));
    etcdctl.expect(&["put", "key", "value"]);
    let refused = arbiter.run(&["put", "key", "other"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("holds no keys"), "{refused:?}");
    assert!(arbiter.expect(&["endpoint", "status"]).ends_with(", arbiter\n"));
    assert!(etcdctl.expect(&["member", "list"]).contains(", , false, arbiter\n"));
    assert_eq!(http::get(&cluster.endpoint(ARBITER), "/readyz").body, "ok\n");
    // It has no client URLs.
    assert_eq!(etcdctl.expect(&["endpoint", "status", "--cluster"]).lines().count(), 2);
    assert_ne!(etcdctl.run(&["move-leader", &format!("{:x}", cluster.id(ARBITER))]).code, 0);

    etcdctl.expect(&["endpoint", "health", "--cluster"]);
    cluster.pause(ARBITER);
    // The members wait longer for the arbiter than the command waits for a member.
    assert_eq!(etcdctl.run(&["endpoint", "health", "--cluster", "--dial-timeout=1s"]).code, 1);
    cluster.resume(ARBITER);
    cluster.kill(ARBITER);
    etcdctl.expect(&["put", "key", "without it"]);
    let health = etcdctl.run(&["endpoint", "health", "--cluster"]);
    assert_eq!(health.code, 1);
    assert!(
        String::from_utf8_lossy(&health.stderr).contains("cluster: m2 is missing"),
        "{health:?}"
    );
    let server = Server::new("default").with_data_dir(&cluster.data_dir(ARBITER));
    let mut as_member = server.single_member(&server_binary());
    Process::spawn(&mut as_member).expect("start it with --arbiter", TIMEOUT);
}
