//! Limits of users and prefixes in a cluster.

use std::time::{Duration, Instant};

use retcd_api::etcdserverpb::{PutRequest, WatchCreateRequest};
use retcd_client::{Code, Delete, Get, Put, Txn, Watch, key};
use retcd_testkit::fixture::{client_of, enable_auth, etcdctl_of};
use retcd_testkit::wait::in_time;
use retcd_testkit::{
    Cluster, GrpcProxy, MemberPlan, Plan, TIMEOUT, Tool, binary, http, real_etcd, skip,
};

use crate::fixture::{is_ours, put, refusal};

#[tokio::test]
async fn a_user_over_its_limit_is_refused_and_others_are_not() {
    if !is_ours() {
        return skip("etcd has no limits");
    }
    let cluster = Cluster::start(Plan::new(1)).await;
    let anyone = etcdctl_of(&cluster, 0);
    let (root, ci) = enable_auth(&anyone);
    anyone.expect(&[
        "--user=root:root-password",
        "limit",
        "set",
        "--user",
        "ci",
        "--throughput",
        "1",
    ]);
    root.expect(&["limit", "set", "--prefix", "other/", "--throughput", "1"]);
    assert!(refusal(&ci, &["limit", "remove", "--user", "ci"]).contains("permission denied"));
    let value = "v".repeat(1000);
    ci.expect(&["put", "ci/a", &value]);
    let text = "code = ResourceExhausted desc = etcdserver: too many requests: user \"ci\" is limited to 1 bytes a second; try again in";
    assert!(refusal(&ci, &["put", "ci/a", "v"]).contains(text));
    assert!(refusal(&ci, &["get", "ci/a"]).contains(text));
    root.expect(&["put", "ci/a", "v"]);
    // What is denied takes nothing from a prefix.
    assert!(refusal(&anyone, &["put", "other/a", &value]).contains("user name is empty"));
    root.expect(&["put", "other/a", "v"]);

    assert_eq!(root.expect(&["limit", "list"]).lines().count(), 2);
    let own = ci.expect(&["limit", "list"]);
    assert!(own.starts_with("user ci, ") && own.ends_with(" of 1 B/s, 2 refused\n"), "{own}");
    assert!(root.expect(&["top", "--count=1", "--no-keys"]).contains("2 refused"));
    let metrics = || http::get(&cluster.endpoint(0), "/metrics").body;
    assert!(!metrics().contains("name=\"ci\"") && !metrics().contains("other/"));
    root.expect(&["auth", "disable"]);
    assert!(metrics().contains("retcd_limit_refused_total{name=\"ci\",scope=\"user\"} 2\n"));
    anyone.expect(&["auth", "enable"]);
    root.expect(&["limit", "remove", "--user", "ci"]);
    ci.expect(&["put", "ci/a", "v"]);
}

#[tokio::test]
async fn the_client_for_go_knows_the_refusal_by_a_rate() {
    let Some(etcd) = real_etcd().filter(|_| is_ours()) else { return };
    let cluster = Cluster::start(Plan::new(1)).await;
    let (ours, go) =
        (etcdctl_of(&cluster, 0), Tool::new(&etcd.join("etcdctl"), &cluster.endpoint(0)));
    ours.expect(&["limit", "set", "--prefix=slow/", "--throughput=1"]);
    ours.expect(&["limit", "set", "--prefix=few/", "--keys=1"]);
    go.expect(&["put", "slow/1", &"v".repeat(1000)]);
    go.expect(&["put", "few/1", ""]);
    // Errors that it does not know begin with "rpc error".
    for call in [&["put", "slow/2", ""][..], &["get", "slow/1"], &["get", "slow/1", "--stream"]] {
        let text = refusal(&go, call);
        assert!(text.ends_with("Error: etcdserver: too many requests\n"), "{call:?}: {text}");
    }
    assert!(refusal(&go, &["put", "few/2", ""]).contains("is limited to 1 keys"));
}

#[tokio::test]
async fn writes_and_keys_are_limited_in_the_whole_cluster() {
    if !is_ours() {
        return skip("etcd has no limits");
    }
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let etcdctl = etcdctl_of(&cluster, 0);
    cluster
        .until("all know limits", async |_| {
            etcdctl.run(&["limit", "set", "--prefix=few/", "--keys=10"]).code == 0
        })
        .await;
    etcdctl.expect(&["limit", "set", "--prefix=slow/", "--writes=20"]);
    let mut puts = tokio::task::JoinSet::new();
    for number in 0..60 {
        let (client, key) = (client_of(&cluster, number % 3), format!("few/{number}").into());
        puts.spawn(async move { client.put(PutRequest { key, ..PutRequest::default() }).await });
    }
    let errors: Vec<_> = puts.join_all().await.into_iter().filter_map(Result::err).collect();
    assert_eq!(errors.len(), 50);
    assert!(
        errors
            .iter()
            .all(|error| error.rpc().is_some_and(|error| error.code() == Code::ResourceExhausted))
    );

    let (clients, began, mut passed) =
        ([0, 1, 2].map(|slot| client_of(&cluster, slot)), Instant::now(), 0);
    for client in clients.iter().cycle().take(90) {
        passed += u128::from(client.put(put("slow/key", "value")).await.is_ok());
    }
    // A member learns of the writes of others a moment later.
    assert!(
        (20..=30 + began.elapsed().as_millis() / 50).contains(&passed),
        "{passed} in {:?}",
        began.elapsed()
    );

    cluster.kill(1);
    cluster.start_again(1);
    cluster.serving(1).await;
    assert!(
        refusal(&etcdctl_of(&cluster, 1), &["put", "few/more", ""])
            .contains("is limited to 10 keys")
    );
}

#[tokio::test]
async fn watches_count_while_they_are_open() {
    if !is_ours() {
        return skip("etcd has no limits");
    }
    let mut cluster = Cluster::start(Plan::new(1)).await;
    let (etcdctl, client) = (etcdctl_of(&cluster, 0), client_of(&cluster, 0));
    // The watcher sends while it is polled, so each step waits for an event.
    let start_revision = client.put(put("w/key", "first")).await.unwrap().header.unwrap().revision;
    let create = WatchCreateRequest { key: "w/key".into(), start_revision, ..Default::default() };
    let mut watcher = client.watcher();
    let first = watcher.create(create.clone()).await;
    assert_eq!(watcher.next().await.unwrap().events.len(), 1);
    etcdctl.expect(&["limit", "set", "--user=127.0.0.1", "--watches=2"]);
    let shows =
        |count: u8| etcdctl.expect(&["limit", "list"]).contains(&format!("{count} of 2 watches"));
    cluster.until("an older watch counts", async |_| shows(1)).await;
    watcher.create(create).await;
    assert_eq!(watcher.next().await.unwrap().events.len(), 1);
    assert!(refusal(&etcdctl, &["watch", "w/key"]).contains("is limited to 2 open watches"));
    watcher.cancel(first).await;
    client.put(put("w/key", "value")).await.unwrap();
    assert_eq!(watcher.next().await.unwrap().events.len(), 1);
    cluster.until("a cancelled watch does not count", async |_| shows(1)).await;
    drop(watcher);
    cluster.until("a closed stream does not count", async |_| shows(0)).await;
}

#[tokio::test]
async fn limits_outlast_a_member_of_etcd() {
    let Some(etcd) = real_etcd().filter(|_| is_ours()) else { return };
    let mut cluster = Cluster::start(Plan::new(1)).await;
    let etcdctl = etcdctl_of(&cluster, 0);
    etcdctl.expect(&["limit", "set", "--prefix=few/", "--keys=1"]);
    etcdctl.expect(&["limit", "set", "--user=ci", "--writes=1"]);
    etcdctl.expect(&["put", "few/1", ""]);
    let other = cluster.add(MemberPlan::of(&etcd.join("etcd")), true).await;
    cluster.promote(other).await;
    assert!(
        refusal(&etcdctl, &["limit", "set", "--user=ci", "--writes=2"])
            .contains("not all members know limits")
    );
    etcdctl.expect(&["limit", "remove", "--user=ci"]);
    assert!(refusal(&etcdctl, &["put", "few/2", ""]).contains("is limited to 1 keys"));
    // etcd does not refuse it, so no member may.
    let through_etcd = etcdctl_of(&cluster, other);
    cluster.until("etcd votes", async |_| through_etcd.run(&["put", "few/2", ""]).code == 0).await;
    assert_eq!(etcdctl.expect(&["get", "few/2"]), "few/2\n\n");
    cluster.remove(other).await;
    cluster
        .until("limits can be set", async |_| {
            etcdctl.run(&["limit", "set", "--user=ci", "--writes=2"]).code == 0
        })
        .await;
    assert!(etcdctl.expect(&["limit", "list"]).contains("2 of 1 keys"));
}

#[tokio::test]
async fn a_name_with_a_password_is_refused() {
    if !is_ours() {
        return skip("etcd has no limits");
    }
    let cluster = Cluster::start(Plan::new(1)).await;
    let etcdctl = etcdctl_of(&cluster, 0);
    for name in ["--user=ci:hunter2", "--for-user=root:hunter2"] {
        let text = refusal(&etcdctl, &["limit", "set", name, "--writes=1"]);
        assert!(text.contains("a password") && !text.contains("hunter2"), "{text}");
    }
    for name in ["--user=::1", "--for-user=system:node:a"] {
        etcdctl.expect(&["limit", "set", name, "--writes=1"]);
    }
}

#[tokio::test]
async fn a_lock_is_released_over_the_limit() {
    if !is_ours() {
        return skip("etcd has no limits");
    }
    let cluster = Cluster::start(Plan::new(1)).await;
    let client = client_of(&cluster, 0);
    let lease = client.grant_lease(Duration::from_secs(600)).await.unwrap().id;
    for name in ["lock", "leader"] {
        client.put(Put::new(name, "").lease(lease)).await.unwrap();
    }
    etcdctl_of(&cluster, 0).expect(&["limit", "set", "--for-user=127.0.0.1", "--throughput=1"]);
    client.put(Put::new("work", vec![0; 1000])).await.unwrap();
    client.delete_range(Delete::key("work")).await.unwrap_err();
    assert_eq!(client.delete_range(Delete::key("lock")).await.unwrap().deleted, 1);
    let resign = Txn::new().when(key("other").is_absent()).delete_range(Delete::key("leader"));
    assert!(client.txn(resign).await.unwrap().succeeded);
}

#[tokio::test]
async fn events_wait_for_the_throughput_of_their_prefix_and_writes_do_not() {
    if !is_ours() {
        return skip("etcd has no limits");
    }
    let cluster = Cluster::start(Plan::new(1)).await;
    let (etcdctl, client) = (etcdctl_of(&cluster, 0), client_of(&cluster, 0));
    for name in ["slow/large", "free/large"] {
        client.put(Put::new(name, vec![0; 500_000])).await.unwrap();
    }
    etcdctl.expect(&["limit", "set", "--prefix=slow/", "--throughput=1000"]);
    let mut watcher = client.watcher();
    for prefix in ["free/", "slow/", "free/"] {
        watcher.create(Watch::prefix(prefix).from_revision(1)).await;
        assert_eq!(in_time(watcher.next()).await.unwrap().events.len(), 1);
    }
    client.range(Get::key("slow/large")).await.unwrap_err();
    client.put(put("slow/small", "")).await.unwrap();
    let mut next = std::pin::pin!(watcher.next());
    tokio::time::timeout(Duration::from_millis(300), &mut next).await.unwrap_err();
    etcdctl.expect(&["limit", "remove", "--prefix=slow/"]);
    assert_eq!(in_time(next).await.unwrap().events[0].kv.as_ref().unwrap().key, "slow/small");
}

#[tokio::test]
async fn a_limited_user_does_not_delay_the_watches_of_others_at_a_proxy() {
    if !is_ours() {
        return skip("etcd has no limits");
    }
    let cluster = Cluster::start(Plan::new(1)).await;
    let proxy = GrpcProxy::start(&binary("etcd"), &[cluster.endpoint(0)], &[]);
    let (root, _) = enable_auth(&etcdctl_of(&cluster, 0));
    root.expect(&["put", "ci/a", "first"]);
    let [_limited, mut other] = ["ci:ci-password", "root:root-password"].map(|user| {
        let mut watch =
            proxy.etcdctl().with_env("ETCDCTL_USER", user).spawn(&["watch", "ci/a", "--rev=2"]);
        watch.expect("first", TIMEOUT);
        watch
    });
    root.expect(&["limit", "set", "--for-user=ci", "--throughput=1"]);
    for value in [&"v".repeat(1000), "last"] {
        root.expect(&["put", "ci/a", value]);
        other.expect(value, TIMEOUT);
    }
}
