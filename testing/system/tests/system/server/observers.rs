//! Observers serve clients like any member, get the log from a follower, and never vote.

use retcd_api::etcdserverpb::{PutRequest, RangeRequest};
use retcd_testkit::fixture::{client_of, etcdctl_of};
use retcd_testkit::{
    Cluster, MemberPlan, Plan, Port, TIMEOUT, clean_command, http, real_etcd, server_binary,
    start_server,
};
use tempfile::TempDir;

use crate::fixture::{put, revision};
use crate::server::slow_transactions;

fn observer() -> MemberPlan {
    MemberPlan::new().with_args(&["--observer"])
}

/// The slot of the follower from which an observer gets the log.
fn source(cluster: &Cluster, observer: usize) -> Option<usize> {
    let metrics = http::get(&cluster.endpoint(observer), "/metrics").body;
    let line = metrics.lines().find(|line| line.starts_with("retcd_observer_source{"))?;
    cluster.slots().into_iter().find(|slot| line.contains(&format!("\"{:x}\"", cluster.id(*slot))))
}

#[tokio::test]
async fn an_observer_is_an_endpoint_like_any_other() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    // More than `--max-learners`.
    let observers = [cluster.join(observer()), cluster.join(observer())];
    for slot in observers {
        cluster.joined(slot).await;
        assert_eq!(http::get(&cluster.endpoint(slot), "/readyz").body, "ok\n");
    }
    let [one, other] = observers.map(|slot| etcdctl_of(&cluster, slot));
    let mut watch = other.spawn(&["watch", "--rev=1", "key"]);
    let granted = one.expect(&["lease", "grant", "600"]);
    let lease = granted.split(' ').nth(1).unwrap();
    one.expect(&["put", "key", "value", "--lease", lease]);
    assert_eq!(other.expect(&["get", "key"]), "key\nvalue\n");
    watch.expect("value", TIMEOUT);
    assert!(other.expect(&["lease", "keep-alive", "--once", lease]).contains("TTL(600)"));

    assert_eq!(one.expect(&["member", "list"]).matches("true, observer\n").count(), 2);
    assert!(one.expect(&["endpoint", "status"]).ends_with(", observer\n"));
    let refused = one.run(&["member", "promote", &format!("{:x}", cluster.id(observers[0]))]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("observer"), "{refused:?}");

    // A member of etcd begins with this request.
    let peer = cluster.peer_url(0).replace("http://", "");
    assert_eq!(http::get(&peer, "/members").status, 409);

    // Three of five members answer, but only one of three voters.
    cluster.kill(0);
    cluster.kill(1);
    cluster
        .until("the observer is not ready", async |cluster| {
            http::get(&cluster.endpoint(observers[0]), "/readyz").status == 503
        })
        .await;
    assert_eq!(one.expect(&["get", "key", "--consistency=s"]), "key\nvalue\n");
}

#[tokio::test]
async fn an_observer_gets_the_log_from_a_follower_as_long_as_there_is_one() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let slot = cluster.join(observer());
    cluster.joined(slot).await;
    cluster.until("a source", async |cluster| source(cluster, slot).is_some()).await;
    let first = source(&cluster, slot).unwrap();
    assert_ne!(first, cluster.leader().await);
    cluster.kill(first);
    cluster
        .until("another source", async |cluster| {
            source(cluster, slot).is_some_and(|next| next != first)
        })
        .await;
    let client = client_of(&cluster, slot);
    client.put(put("key", "value")).await.unwrap();
    let read = RangeRequest { key: "key".into(), ..RangeRequest::default() };
    assert_eq!(client.range(read).await.unwrap().kvs[0].value, "value");
}

/// A cluster of one member has no follower.
#[tokio::test]
async fn an_observer_that_an_operator_adds_needs_no_flag_and_can_become_a_cluster() {
    let cluster = Cluster::start(Plan::new(1)).await;
    let (etcdctl, dir) = (etcdctl_of(&cluster, 0), TempDir::new().unwrap());
    let [peer, client] = [Port::reserve(), Port::reserve()];
    etcdctl.expect(&["put", "key", "value"]);
    let added = etcdctl.expect(&["member", "add", "far", "--observer", "--peer-urls", &peer.url()]);
    assert!(added.contains("added as observer"), "{added}");
    let settings = added.lines().filter_map(|line| line.split_once('='));
    let mut command = clean_command(&server_binary());
    command.envs(settings.map(|(name, value)| (name, value.trim_matches('"'))));
    command.arg("--data-dir").arg(dir.path().join("data"));
    command.args(["--listen-peer-urls", &peer.url(), "--listen-client-urls", &client.url()]);
    command.args(["--advertise-client-urls", &client.url()]);
    let process = start_server(&mut command);
    let far = retcd_testkit::Tool::new(&retcd_testkit::binary("etcdctl"), &client.address());
    assert_eq!(far.expect(&["get", "key"]), "key\nvalue\n");

    drop((cluster, process));
    let _process = start_server(command.arg("--force-new-cluster"));
    far.expect(&["put", "other", "value"]);
    assert_eq!(far.expect(&["get", "key"]), "key\nvalue\n");
    assert!(far.expect(&["member", "list"]).ends_with(", false\n"));
}

#[tokio::test]
async fn a_cluster_with_a_member_of_etcd_refuses_observers() {
    let Some(etcd) = real_etcd().map(|dir| dir.join("etcd")) else { return };
    let mut cluster =
        Cluster::start(Plan::of(vec![MemberPlan::new(), MemberPlan::of(&etcd)])).await;
    let add = ["member", "add", "far", "--observer", "--peer-urls", "http://127.0.0.1:1"];
    for slot in [0, 1] {
        let refused = etcdctl_of(&cluster, slot).run(&add);
        let error = String::from_utf8_lossy(&refused.stderr);
        assert!(refused.code != 0 && error.contains("is etcd or an older release"), "{error}");
    }
    let slot = cluster.join(observer());
    cluster.process(slot).expect("is etcd or an older release", TIMEOUT);
    assert!(!cluster.process(slot).wait(TIMEOUT).success());
    assert_eq!(cluster.members(0).await.unwrap().len(), 2);
}

#[tokio::test]
async fn a_sole_voter_reads_what_its_observer_has_acknowledged() {
    let mut cluster = Cluster::start(Plan::new(1)).await;
    let slot = cluster.join(observer());
    cluster.joined(slot).await;
    let (voter, observer) = (client_of(&cluster, 0), client_of(&cluster, slot));
    // Only the member whose client waits executes the ranges, so the observer applies these transactions faster.
    slow_transactions::add_keys(&voter).await;
    let busy = async {
        loop {
            voter.txn(slow_transactions::with_ranges(1)).await.unwrap();
        }
    };
    let check = async {
        for number in 0..100 {
            let write = PutRequest { value: number.to_string().into(), ..put("key", "") };
            let written = revision(observer.put(write).await.unwrap().header);
            let read = RangeRequest { key: "key".into(), ..Default::default() };
            let read = revision(voter.range(read).await.unwrap().header);
            assert!(read >= written, "the voter is at {read}, the observer was at {written}");
        }
    };
    tokio::select! {
        () = check => {}
        () = busy => {}
    }
}
