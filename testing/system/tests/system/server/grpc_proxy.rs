//! `etcd grpc-proxy` in front of real members: shared watches, cached reads, users, registration, health.

use std::future::poll_fn;
use std::process::Command;
use std::time::{Duration, Instant};

use prost::Message;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{AuthenticateRequest, WatchResponse};
use retcd_api::v3electionpb::{LeaderKey, LeaderRequest};
use retcd_client::{Client, Error, Get, Put, Subscription, Watch};
use retcd_testkit::fixture::client;
use retcd_testkit::wait::{ensure, equal, until, until_blocking};
use retcd_testkit::{
    Authority, GrpcProxy, Member, Port, Process, TIMEOUT, Tool, binary, http, real_etcd,
    server_binary,
};
use tokio::time::timeout;

fn start(extra_args: &[&str]) -> (Member, GrpcProxy) {
    let member = Member::start(&server_binary(), &[]);
    let proxy = GrpcProxy::start(&binary("etcd"), &[member.endpoint()], extra_args);
    (member, proxy)
}

/// Waits until a member has so many watches.
async fn until_watches(member: &Member, count: i64) {
    let watchers = || http::metric(&member.endpoint(), "etcd_debugging_mvcc_watcher_total");
    until(TIMEOUT, async || equal(&watchers(), &count)).await;
}

async fn next(watch: &mut Subscription) -> Result<WatchResponse, Error> {
    timeout(TIMEOUT, watch.next()).await.expect("there is an event")
}

/// Takes events up to the one with this value; returns the values.
async fn values_until(watch: &mut Subscription, last: &str) -> Vec<String> {
    let mut values = Vec::new();
    while values.last().is_none_or(|value| value != last) {
        for event in next(watch).await.unwrap().events {
            let value = event.kv.unwrap_or_default().value;
            values.push(String::from_utf8(value.to_vec()).unwrap());
        }
    }
    values
}

fn numbers(range: std::ops::RangeInclusive<u32>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

#[test]
fn etcdctl_works_through_the_proxy() {
    let (_member, proxy) = start(&[]);
    let etcdctl = proxy.etcdctl();
    assert_eq!(etcdctl.expect(&["put", "a", "1"]), "OK\n");
    assert_eq!(etcdctl.expect(&["get", "a"]), "a\n1\n");
    assert_eq!(etcdctl.expect(&["get", "a", "--consistency=s"]), "a\n1\n");
    let txn = etcdctl.run_with_input(&["txn"], b"value(\"a\") = \"1\"\n\nput a 2\n\nget a\n\n");
    assert!(String::from_utf8_lossy(&txn.stdout).starts_with("SUCCESS"), "{txn:?}");
    assert_eq!(
        etcdctl.expect(&["get", "a", "--consistency=s"]),
        "a\n2\n",
        "a write ends the cached answer"
    );
    let mut watch = etcdctl.spawn(&["watch", "a", "--rev=2"]);
    for value in ["1", "2"] {
        assert_eq!(watch.expect(value, TIMEOUT).trim_end(), value);
    }
    let granted = etcdctl.expect(&["lease", "grant", "30"]);
    let lease = granted.split_whitespace().nth(1).unwrap();
    etcdctl.expect(&["put", "b", "leased", "--lease", lease]);
    assert!(etcdctl.expect(&["lease", "keep-alive", lease, "--once"]).contains("TTL(30)"));
    etcdctl.expect(&["lease", "revoke", lease]);
    assert_eq!(etcdctl.expect(&["get", "b"]), "");
    assert_eq!(etcdctl.expect(&["lock", "l", "echo", "locked"]), "locked\n");
    assert!(etcdctl.expect(&["endpoint", "status"]).contains(retcd_api::ETCD_VERSION));
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("snapshot.db").display().to_string();
    assert!(etcdctl.expect(&["snapshot", "save", &file]).contains("Snapshot saved"));
    assert_eq!(etcdctl.expect(&["del", "a"]), "1\n");
    assert_eq!(etcdctl.expect(&["get", "a", "--consistency=s"]), "");
}

#[tokio::test]
async fn watches_on_equal_ranges_are_one_at_the_cluster() {
    let (member, proxy) = start(&[]);
    let (direct, first) = (client(&member.endpoint()), client(&proxy.endpoint()));
    let clients: Vec<Client> = (0..20).map(|_| client(&proxy.endpoint())).collect();
    let mut watches = Vec::new();
    for client in &clients {
        let mut watch = client.watch(Watch::prefix("k")).await;
        watch.created().await.unwrap();
        watches.push(watch);
    }
    until_watches(&member, 1).await;
    let coalesced = "etcd_grpc_proxy_watchers_coalescing_total";
    assert_eq!(http::get(&proxy.endpoint(), "/proxy/metrics").metric(coalesced), 19);
    for value in 1..=50 {
        direct.put(Put::new("k1", value.to_string())).await.unwrap();
    }
    for watch in &mut watches {
        assert_eq!(values_until(watch, "50").await, numbers(1..=50));
    }
    // Those who come later and want older events get them all, once.
    let mut late = first.watch(Watch::prefix("k").from_revision(2)).await;
    let mut later = first.watch(Watch::prefix("k").from_revision(41).prev_kv()).await;
    for value in 51..=60 {
        direct.put(Put::new("k1", value.to_string())).await.unwrap();
    }
    assert_eq!(values_until(&mut late, "60").await, numbers(1..=60));
    assert_eq!(values_until(&mut later, "60").await, numbers(40..=60));
    direct.put(Put::new("k1", "61")).await.unwrap();
    let event = next(&mut later).await.unwrap().events.remove(0);
    assert_eq!(event.prev_kv.unwrap().value, "60");
    until_watches(&member, 1).await;
    drop((watches, late, later));
    until_watches(&member, 0).await;
}

/// It gives watches other ids than the client asks for.
#[tokio::test]
async fn clients_watch_through_the_proxy_of_etcd_itself() {
    let Some(dir) = real_etcd() else { return };
    let member = Member::start(&server_binary(), &[]);
    let proxy = GrpcProxy::start(&dir.join("etcd"), &[member.endpoint()], &[]);
    let client = client(&proxy.endpoint());
    let mut a = client.watch(Watch::key("a")).await;
    let b = client.watch(Watch::key("b")).await;
    let mut c = client.watch(Watch::key("c")).await;
    // The first event shows that the watch is there: "from now on" is the time of the proxy.
    while timeout(Duration::from_millis(100), c.next()).await.is_err() {
        client.put(Put::new("c", "begin")).await.unwrap();
    }
    drop(b);
    for number in 1..=3 {
        for key in ["a", "b", "c"] {
            client.put(Put::new(key, format!("{key}{number}"))).await.unwrap();
        }
    }
    assert_eq!(values_until(&mut a, "a3").await, ["a1", "a2", "a3"]);
    let of_c = values_until(&mut c, "c3").await;
    assert_eq!(of_c[of_c.len() - 3..], ["c1", "c2", "c3"]);
}

#[tokio::test]
async fn a_client_that_does_not_read_holds_up_nobody_and_misses_nothing() {
    let (member, proxy) = start(&[]);
    let direct = client(&member.endpoint());
    let (slow, quick) = (client(&proxy.endpoint()), client(&proxy.endpoint()));
    let mut unread = slow.watch(Watch::key("k")).await;
    let mut read = quick.watch(Watch::key("k")).await;
    unread.created().await.unwrap();
    read.created().await.unwrap();
    let filling = "x".repeat(100_000);
    for number in 0..300 {
        direct.put(Put::new("k", format!("{number} {filling}"))).await.unwrap();
        next(&mut read).await.unwrap();
    }
    let mut seen = 0;
    while seen < 300 {
        for event in next(&mut unread).await.unwrap().events {
            let value = event.kv.unwrap().value;
            assert!(value.starts_with(format!("{seen} ").as_bytes()), "event {seen}");
            seen += 1;
        }
    }
}

#[tokio::test]
async fn a_compacted_start_is_refused_with_the_revision() {
    let (member, proxy) = start(&[]);
    let (direct, proxied) = (client(&member.endpoint()), client(&proxy.endpoint()));
    for value in 0..10 {
        direct.put(Put::new("k", value.to_string())).await.unwrap();
    }
    proxied.compact(retcd_client::Compact::at(8)).await.unwrap();
    let mut old = proxied.watch(Watch::key("k").from_revision(3)).await;
    assert_eq!(next(&mut old).await, Err(Error::Rpc(RpcError::Compacted)));
    assert_eq!(old.compact_revision(), 8);
    let mut new = proxied.watch(Watch::key("k").from_revision(8)).await;
    assert_eq!(values_until(&mut new, "9").await, numbers(6..=9));
}

#[tokio::test]
async fn a_slow_client_that_leaves_does_not_end_the_watch_of_another() {
    let (member, proxy) = start(&[]);
    let (direct, proxied) = (client(&member.endpoint()), client(&proxy.endpoint()));
    let slow = proxy.etcdctl().spawn(&["watch", "k"]);
    until_watches(&member, 1).await;
    slow.pause();
    // The proxy parks the watch once its buffers are full, and forgets the range.
    for _ in 0..40 {
        direct.put(Put::new("k", vec![b'x'; 1 << 20])).await.unwrap();
    }
    until_watches(&member, 0).await;
    let mut watch = proxied.watch(Watch::key("k")).await;
    watch.created().await.unwrap();
    drop(slow);
    for value in numbers(1..=20) {
        direct.put(Put::new("k", value.clone())).await.unwrap();
        assert_eq!(values_until(&mut watch, &value).await, [value]);
    }
}

#[tokio::test]
async fn progress_comes_after_the_events() {
    let (_member, proxy) = start(&[]);
    let client = client(&proxy.endpoint());
    let mut watch = client.watch(Watch::key("k")).await;
    watch.created().await.unwrap();
    let written = client.put(Put::new("k", "v")).await.unwrap().header.unwrap().revision;
    let other = client.put(Put::new("other", "v")).await.unwrap().header.unwrap().revision;
    let mut seen = 0;
    loop {
        watch.request_progress();
        let answer = timeout(Duration::from_secs(1), watch.next_or_progress()).await;
        let Ok(answer) = answer else { continue };
        let answer = answer.unwrap();
        if let Some(event) = answer.events.last() {
            seen = event.kv.as_ref().unwrap().mod_revision;
        } else if answer.header.unwrap().revision >= other {
            assert_eq!(seen, written);
            return;
        }
    }
}

#[tokio::test]
async fn a_quiet_watch_gets_progress_notifications() {
    let member = Member::start(&server_binary(), &["--watch-progress-notify-interval=100ms"]);
    let proxy = GrpcProxy::start(&binary("etcd"), &[member.endpoint()], &[]);
    let client = client(&proxy.endpoint());
    let mut watch = client.watch(Watch::key("k").progress_notify()).await;
    let mut reached = async || {
        let progress = timeout(TIMEOUT, watch.next_or_progress()).await.unwrap().unwrap();
        assert!(progress.events.is_empty(), "{progress:?}");
        progress.header.unwrap().revision
    };
    assert_eq!(reached().await, 1);
    let written = client.put(Put::new("other", "v")).await.unwrap().header.unwrap().revision;
    while reached().await < written {}
}

#[test]
fn a_namespace_hides_all_other_keys() {
    let (member, proxy) = start(&["--namespace=app/"]);
    let (proxied, direct) = (proxy.etcdctl(), Tool::new(&binary("etcdctl"), &member.endpoint()));
    direct.expect(&["put", "secret", "1"]);
    proxied.expect(&["put", "color", "red"]);
    assert_eq!(direct.expect(&["get", "app/color"]), "app/color\nred\n");
    assert_eq!(proxied.expect(&["get", "", "--from-key"]), "color\nred\n");
    let mut watch = proxied.spawn(&["watch", "", "--prefix", "--rev=1"]);
    assert_eq!(watch.expect("color", TIMEOUT), "color\n");
}

#[tokio::test]
async fn calls_that_a_namespace_cannot_confine_are_refused() {
    let (member, proxy) = start(&["--namespace=app/"]);
    let (proxied, direct) = (client(&proxy.endpoint()), client(&member.endpoint()));
    let lease = direct.grant_lease(600).await.unwrap().id;
    direct.put(Put::new("other/db", "secret").lease(lease)).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    for line in [
        "history other/db",
        "history other/db --restore 2",
        &format!("snapshot save {}/db", dir.path().display()),
        "compaction 2",
        "lease list",
        &format!("lease revoke {:x}", lease.0),
        "role add all",
    ] {
        let outcome = proxy.etcdctl().run(&line.split(' ').collect::<Vec<_>>());
        assert_ne!(outcome.code, 0, "{line}");
    }
    for command in [&["tree"][..], &["endpoint", "health"], &["member", "list"]] {
        assert!(!proxy.etcdctl().expect(command).contains("other"));
    }
    let key = LeaderKey { name: "other".into(), key: "other/db".into(), rev: 2, lease: lease.0 };
    for refusal in [
        proxied.unlock("other/db").await.err(),
        proxied.proclaim(key.clone(), "changed").await.err(),
        proxied.resign(key).await.err(),
        proxied.leader("other").await.err(),
        proxied.campaign("other", 0xdb, "changed").await.err(),
        proxied.lock("other", 0xdb).await.err(),
    ] {
        assert!(refusal.unwrap().to_string().contains("outside of the gRPC proxy's namespace"));
    }
    let request = LeaderRequest { name: "other".into() }.encode_to_vec();
    let mut leaders = proxied.stream_encoded("/v3electionpb.Election/Observe", &request).await;
    if let Ok(leaders) = &mut leaders {
        assert!(poll_fn(|context| leaders.poll_next(context)).await.unwrap().is_err());
    }
    assert_eq!(direct.range(Get::key("other/db")).await.unwrap().kvs[0].value, "secret");

    // Queues have the names that they have through etcd's proxy.
    let lease = proxied.grant_lease(600).await.unwrap().id;
    let leader = proxied.campaign("election", lease, "me").await.unwrap().leader.unwrap();
    proxied.proclaim(leader, "still me").await.unwrap();
    for client in [&proxied, &direct] {
        assert_eq!(client.leader("election").await.unwrap().kv.unwrap().value, "still me");
    }
    proxied.unlock(proxied.lock("lock", lease).await.unwrap().key).await.unwrap();
    proxied.put(Put::new("own", "1").lease(lease)).await.unwrap();
    proxied.lease_revoke(lease).await.unwrap();
}

#[test]
fn users_get_what_their_own_token_allows() {
    let (member, proxy) = start(&[]);
    let direct = Tool::new(&binary("etcdctl"), &member.endpoint());
    for line in [
        "user add root:r",
        "user grant-role root root",
        "role add reader",
        "role grant-permission reader read a",
        "user add me:m",
        "user grant-role me reader",
        "put a 1",
        "put b 2",
        "auth enable",
    ] {
        direct.expect(&line.split_whitespace().collect::<Vec<_>>());
    }
    let as_user = |user| proxy.etcdctl().with_env("ETCDCTL_USER", user);
    let (root, me, nobody) = (as_user("root:r"), as_user("me:m"), proxy.etcdctl());
    let denied = |tool: &Tool, args: &[&str]| {
        let outcome = tool.run(args);
        assert_ne!(outcome.code, 0, "{args:?}");
        String::from_utf8_lossy(&outcome.stderr).into_owned()
    };
    // Also from the cache, and over a watch that another user has begun.
    for key in ["a", "b"] {
        assert!(!root.expect(&["get", key, "--consistency=s"]).is_empty());
    }
    let mut watch = root.spawn(&["watch", "b", "--rev=2"]);
    watch.expect("PUT", TIMEOUT);
    assert_eq!(me.expect(&["get", "a", "--consistency=s"]), "a\n1\n");
    for args in
        [&["get", "b", "--consistency=s"][..], &["get", "b"], &["watch", "b"], &["put", "a", "2"]]
    {
        for (tool, reason) in [(&me, "permission denied"), (&nobody, "user name is empty")] {
            let refusal = denied(tool, args);
            assert!(refusal.contains(reason), "{args:?}: {refusal}");
        }
    }
}

#[test]
fn registered_proxies_are_the_members() {
    let member = Member::start(&server_binary(), &[]);
    let start = |advertised: &str, extra: &[&str]| {
        let advertised = format!("--advertise-client-url={advertised}");
        let args = [&[&*advertised][..], extra].concat();
        GrpcProxy::start(&binary("etcd"), &[member.endpoint()], &args)
    };
    let own = start("10.0.0.9:23790", &[]);
    assert!(own.etcdctl().expect(&["member", "list"]).contains("10.0.0.9:23790"));
    let cluster = start("", &[]);
    assert!(cluster.etcdctl().expect(&["member", "list"]).contains("m1"));
    let registration = ["--resolver-prefix=proxies", "--resolver-ttl=5"];
    let mut one = start("10.0.0.1:1", &registration);
    let two = start("10.0.0.2:2", &registration);
    let until_listed = |wanted: usize| {
        until_blocking(TIMEOUT, || {
            let list = two.etcdctl().expect(&["member", "list"]);
            let is_listed = list.lines().count() == wanted && list.contains("10.0.0.2:2");
            ensure(is_listed, &format!("not {wanted} proxies:\n{list}")).map(|()| list)
        })
    };
    assert!(until_listed(2).contains("10.0.0.1:1"));
    one.process().terminate();
    until_listed(1);
}

#[test]
fn health_and_metrics_are_those_of_the_cluster_and_of_the_proxy() {
    let metrics_port = Port::reserve();
    let (mut member, proxy) = start(&[&format!("--metrics-addr={}", metrics_port.url())]);
    for endpoint in [proxy.endpoint(), metrics_port.address()] {
        for path in ["/health", "/proxy/health"] {
            let http::Response { status, body, .. } = http::get(&endpoint, path);
            assert_eq!(status, 200, "{path}");
            assert_eq!(body, r#"{"health":"true","reason":""}"#, "{path}");
        }
        assert_eq!(http::get(&endpoint, "/metrics").metric("etcd_server_has_leader"), 1);
        assert_eq!(http::get(&endpoint, "/proxy/metrics").metric("etcd_server_has_leader"), 0);
        assert_eq!(http::get(&endpoint, "/debug/pprof/").status, 404);
    }
    member.process().kill();
    member.process().wait(TIMEOUT);
    let http::Response { status, body, .. } = http::get(&proxy.endpoint(), "/health");
    assert!(status == 503 && body.contains("GET ERROR"), "{status} {body}");
    assert_eq!(http::get(&proxy.endpoint(), "/metrics").status, 500);
}

#[tokio::test]
async fn a_cluster_that_cannot_be_reached_is_named_and_may_come_back() {
    let (mut member, proxy) = start(&[]);
    let etcdctl = proxy.etcdctl().with_env("ETCDCTL_COMMAND_TIMEOUT", "20s");
    etcdctl.expect(&["put", "a", "1"]);
    let mut watch = etcdctl.spawn(&["watch", "a"]);
    until_watches(&member, 1).await;
    member.process().kill();
    member.process().wait(TIMEOUT);
    let began = Instant::now();
    let outcome = etcdctl.run(&["put", "a", "lost"]);
    let error = String::from_utf8_lossy(&outcome.stderr).into_owned();
    assert!(outcome.code != 0 && error.contains("refused"), "{error}");
    assert!(began.elapsed() < Duration::from_secs(15), "{:?}", began.elapsed());
    member.crash_and_restart();
    assert_eq!(etcdctl.expect(&["get", "a"]), "a\n1\n");
    etcdctl.expect(&["put", "a", "2"]);
    watch.expect("PUT", TIMEOUT);
    assert_eq!(watch.expect("2", TIMEOUT), "2\n");
}

#[test]
fn connections_are_encrypted_on_both_sides() {
    let member = Member::start(&server_binary(), &["--max-request-bytes=1572864"]);
    let plain = GrpcProxy::start(&binary("etcd"), &[member.endpoint()], &["--auto-tls"]);
    // This proxy is a member with TLS to the next one.
    let members = [format!("https://{}", plain.endpoint())];
    let outer = GrpcProxy::start(&binary("etcd"), &members, &["--insecure-skip-tls-verify"]);
    assert_eq!(outer.etcdctl().expect(&["put", "a", "1"]), "OK\n");
    assert_eq!(outer.etcdctl().expect(&["get", "a"]), "a\n1\n");
    let url = format!("https://{}", plain.endpoint());
    let etcdctl = Tool::new(&binary("etcdctl"), &url);
    assert_eq!(etcdctl.expect(&["--insecure-skip-tls-verify", "get", "a"]), "a\n1\n");
}

#[tokio::test]
async fn owned_keys_are_read_from_memory_until_another_writes() {
    let args = ["--experimental-leasing-prefix=leasing/", "--experimental-serializable-ordering"];
    let member = Member::start(&server_binary(), &[]);
    let start = || GrpcProxy::start(&binary("etcd"), &[member.endpoint()], &args);
    let proxies = [start(), start()];
    let clients = proxies.each_ref().map(|proxy| client(&proxy.endpoint()));
    for value in 0..20 {
        let value = value.to_string();
        clients[1].put(Put::new("k", value.clone())).await.unwrap();
        for client in &clients {
            for _ in 0..3 {
                assert_eq!(client.range(Get::key("k")).await.unwrap().kvs[0].value, value);
            }
        }
    }
}

#[tokio::test]
async fn a_user_who_has_lost_a_permission_reads_nothing_from_memory() {
    let (member, proxy) = start(&["--experimental-leasing-prefix=leasing/"]);
    let etcdctl = Tool::new(&binary("etcdctl"), &member.endpoint());
    etcdctl.expect(&["put", "k", "secret"]);
    for command in [
        "user add root:r",
        "user add app:a",
        "role add all",
        "role grant-permission all readwrite a z",
        "user grant-role app all",
        "auth enable",
    ] {
        etcdctl.expect(&command.split(' ').collect::<Vec<_>>());
    }
    let login = AuthenticateRequest { name: "app".to_owned(), password: "a".to_owned() };
    let login = client(&member.endpoint()).authenticate(login).await.unwrap();
    let app = client(&proxy.endpoint()).with_token(&login.token).unwrap();
    for _ in 0..3 {
        assert_eq!(app.range(Get::key("k")).await.unwrap().kvs[0].value, "secret");
    }
    etcdctl.expect(&["--user=root:r", "user", "revoke-role", "app", "all"]);
    let refused = app.range(Get::key("k")).await.unwrap_err();
    assert_eq!(refused, Error::Rpc(RpcError::PermissionDenied));
}

#[test]
fn a_certificate_that_would_speak_for_all_clients_is_refused() {
    let authority = Authority::new();
    authority.sign("root", &[]);
    let mut command = Command::new(binary("etcd"));
    let [cert, key] = ["root.crt", "root.key"].map(|file| authority.file(file));
    let args = ["grpc-proxy", "start", "--cert", &cert, "--key", &key];
    let mut process = Process::spawn(command.args(args));
    process.wait(TIMEOUT);
    let errors = String::from_utf8_lossy(&process.stderr()).into_owned();
    assert!(errors.contains("cert has non empty Common Name (root)"), "{errors}");
}

#[test]
fn wrong_flags_are_refused() {
    for (flag, message) in [
        ("--nope", "unknown flag: --nope"),
        ("--resolver-ttl=5", "invalid resolver-prefix"),
        ("--endpoints=", "no available endpoints"),
        ("--listen-addr=127.0.0.1", "127.0.0.1"),
        ("--cacert=/nowhere/ca.crt", "/nowhere/ca.crt"),
    ] {
        let mut command = Command::new(binary("etcd"));
        let mut process = Process::spawn(command.args(["grpc-proxy", "start", flag]));
        let status = process.wait(TIMEOUT);
        let errors = String::from_utf8_lossy(&process.stderr()).into_owned();
        assert_eq!(status.code(), Some(1), "{flag}: {errors}");
        assert!(errors.contains(message), "{flag}: {errors}");
    }
}
