//! `console`: who gets in, which members it reaches, and what it shows of etcd and retcd.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use retcd_api::RETCD_VERSION;
use retcd_api::retcdpb::OverviewRequest;
use retcd_client::{Put, Txn};
use retcd_testkit::fixture::{client, enable_auth_with, etcdctl};
use retcd_testkit::wait::{Deadline, until_blocking};
use retcd_testkit::{
    Cluster, Console, Member, MemberPlan, Plan, TIMEOUT, binary, previous_etcd, real_etcd,
    server_binary,
};
use serde_json::{Value, json};

use crate::etcdctl::printed::Printed;

fn start(endpoint: &str, flags: &[&str]) -> Console {
    until_blocking(TIMEOUT, || {
        Console::start(&mut etcdctl(endpoint).command(&[&["console"], flags].concat()))
    })
}

fn base64(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

#[track_caller]
fn until<T: Debug>(
    mut attempt: impl FnMut() -> Result<T, String>,
    is_expected: impl Fn(&T) -> bool,
) -> T {
    until_blocking(TIMEOUT, || {
        let result = attempt()?;
        if is_expected(&result) { Ok(result) } else { Err(format!("{result:?}")) }
    })
}

fn overview(console: &Console) -> Result<Value, String> {
    Ok(console.post("/console/overview", &json!({}))?["overview"].take())
}

/// The release of each member that has a status, in order.
fn releases(overview: &Value) -> Vec<String> {
    let members = overview["members"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|it| it["state"]["status"].is_object());
    let mut releases: Vec<_> =
        members.map(|it| it["release"].as_str().unwrap().to_owned()).collect();
    releases.sort();
    releases
}

fn latest(owner: &Value, name: &str) -> f64 {
    let curve =
        owner["curves"].as_array().and_then(|curves| curves.iter().find(|it| it["name"] == name));
    curve.and_then(|curve| curve["latest"].as_f64()).unwrap_or(0.0)
}

const USERS: &[&str] =
    &["user add root:secret", "user grant-role root root", "user add app:secret"];

#[test]
fn only_the_browser_with_the_token_gets_in() {
    let member = Member::start(&server_binary(), &[]);
    let console = start(&member.endpoint(), &[]);
    let (host, session) = (
        format!("Host: {}\r\n", console.address),
        format!("Authorization: {}\r\n", console.session),
    );
    let token = format!("Authorization: {}\r\n", console.token);
    for (method, path, headers, expected) in [
        ("POST", "/v3/kv/range", format!("{host}{session}"), 200),
        (
            "POST",
            "/v3/kv/range",
            format!("{host}{session}Origin: http://{}\r\n", console.address),
            200,
        ),
        ("POST", "/v3/kv/range", host.clone(), 401),
        ("POST", "/v3beta/kv/range", host.clone(), 401),
        ("POST", "/console/doctor", host.clone(), 401),
        ("POST", "/console/overview", format!("{host}{session}"), 200),
        ("POST", "/console/overview", host.clone(), 401),
        ("POST", "/v3/kv/range", format!("{host}{token}"), 401),
        ("POST", "/console/session", format!("{host}{token}"), 401),
        ("POST", "/console/session", format!("{host}{session}"), 401),
        ("POST", "/v3/kv/range", format!("Host: example.test\r\n{session}"), 403),
        ("GET", "/console/", "Host: example.test\r\n".to_owned(), 403),
        ("POST", "/v3/kv/range", format!("{host}{session}Origin: http://127.0.0.1:1\r\n"), 403),
        ("OPTIONS", "/v3/kv/range", format!("{host}Origin: http://example.test\r\n"), 403),
        ("POST", "/v3/kv/txn", format!("{host}{session}"), 400),
        ("POST", "/v3/auth/user/add", format!("{host}{session}"), 403),
        ("POST", "/v3/maintenance/snapshot", format!("{host}{session}"), 403),
    ] {
        let (status, body) = console.send(method, path, &headers, r#"{"key":"YQ=="}"#).unwrap();
        assert_eq!(status, expected, "{method} {path} {headers}: {body}");
    }
    let next = until(
        || Ok(String::from_utf8(console.process.stdout()).unwrap()),
        |it| it.matches('\n').count() == 2,
    );
    let headers = format!("{host}Authorization: {}\r\n", next.trim().rsplit('=').next().unwrap());
    assert_eq!(console.send("POST", "/console/session", &headers, "").unwrap().0, 200);

    let taken = Printed::by(
        &etcdctl(&member.endpoint()),
        &format!("console --port={}", console.address.rsplit(':').next().unwrap()),
    );
    assert!(
        taken.code == 1 && taken.last_line().contains("cannot listen on 127.0.0.1:"),
        "{taken:#?}"
    );
}

#[tokio::test]
async fn one_endpoint_reaches_all_members_and_may_hang_or_die() {
    let etcd = real_etcd().map_or_else(server_binary, |dir| dir.join("etcd"));
    let mut cluster =
        Cluster::start(Plan::of(vec![MemberPlan::new(), MemberPlan::new(), MemberPlan::of(&etcd)]))
            .await;
    let retcd = format!("retcd {RETCD_VERSION}");
    let third = if real_etcd().is_some() { "etcd 3.7.4" } else { &retcd };
    let console = start(&cluster.endpoint(0), &["--edit", "--command-timeout=3s"]);
    let tool = etcdctl(&cluster.endpoint(2));

    // Each member gets writes only as transactions, as from Kubernetes.
    let clients = [0, 2].map(|slot| client(&cluster.endpoint(slot)));
    let deadline = Deadline::after(TIMEOUT);
    loop {
        for client in &clients {
            let _ = client.txn(Txn::new().put(Put::new("a/b", "c"))).await;
        }
        let overview = overview(&console).unwrap_or_default();
        let members = overview["members"].as_array().cloned().unwrap_or_default();
        let rates: Vec<_> = members
            .iter()
            .filter(|it| latest(it, "write_p99_seconds") > 0.0)
            .map(|it| latest(it, "writes"))
            .collect();
        if rates.len() == 2 && latest(&overview, "keys") > 0.0 {
            assert!(
                (rates.iter().sum::<f64>() / latest(&overview, "writes") - 1.0).abs() < 0.01,
                "{overview}"
            );
            break;
        }
        deadline.check(&overview.to_string());
    }
    until(|| overview(&console), |it| releases(it) == [third, &retcd, &retcd]);
    Printed::until(&tool, "endpoint status --cluster -w fields", |it| {
        [third, &retcd]
            .iter()
            .all(|release| it.stdout.contains(&format!("\"Release\" : \"{release}\"\n")))
    });
    Printed::until(&tool, "top --count=1", |it| {
        it.stdout.contains(third) && it.stdout.contains(&retcd) && it.stdout.contains(" keys, ")
    });
    let relayed = client(&cluster.endpoint(1))
        .inspection()
        .overview(OverviewRequest::default())
        .await
        .unwrap();
    assert!(relayed.members.iter().any(|member| member.release == third), "{relayed:?}");

    let write = json!({"success": [{"request_put": {"key": base64("a/b")}}]});
    cluster.pause(0);
    until(|| console.call("inspection/usage", &json!({})), |it| it["total"]["keys"] == "1");
    until(|| overview(&console), |it| releases(it) == [third, &retcd]);
    // These overviews have waited for the member that hangs.
    let clients =
        until(|| console.call("inspection/overview", &json!({"clients": true})), |_| true);
    assert!(!clients["clients"].to_string().contains("Overview"), "{clients}");
    // Once its peers have closed their streams to it, none does.
    let took = || {
        let start = Instant::now();
        overview(&console).map(|_| start.elapsed())
    };
    until(took, |it| *it < Duration::from_millis(500));
    cluster.kill(0);
    until(|| console.call("kv/txn", &write), |it| it["succeeded"] == true);
    until(
        || console.post("/console/doctor", &json!({})),
        |it| it["findings"].to_string().contains("member-down"),
    );

    let target = json!({"targetID": cluster.id(2).to_string()});
    until(|| console.call("operations/transfer-leadership", &target), |_| true);
    cluster.kill(1);
    until(
        || console.call("inspection/children", &json!({})),
        |it| it["children"][0]["name"] == base64("a/"),
    );
    cluster.start_again(0);
    until(|| overview(&console), |it| releases(it) == [third, &retcd]);
}

#[tokio::test]
async fn an_etcd_member_that_hangs_or_dies_counts_for_nothing() {
    let Some(etcd) = real_etcd().map(|dir| dir.join("etcd")) else { return };
    let mut cluster =
        Cluster::start(Plan::of((0..3).map(|_| MemberPlan::of(&etcd)).collect())).await;
    let leader = cluster.leader().await;
    let followers = cluster.others(&[leader]);
    let member = |overview: &Value, name: &str| {
        let mut members = overview["members"].as_array().unwrap().iter();
        members.find(|it| it["state"]["member"]["name"] == name).cloned().unwrap_or_default()
    };
    client(&cluster.endpoint(leader)).put(Put::new("a", "b")).await.unwrap();
    cluster.pause(followers[0]);
    let console = start(&cluster.endpoint(leader), &[]);
    let [hanging, dying] = [0, 1].map(|at| cluster.name(followers[at]).to_owned());
    let seen = until(|| overview(&console), |it| latest(&member(it, &dying), "keys") > 0.0);
    let error = member(&seen, &hanging)["state"]["error"].to_string();
    assert!(!error.contains(retcd_load::ETCD_MEMBER), "{error}");

    cluster.kill(followers[1]);
    let seen = until(|| overview(&console), |it| releases(it).len() == 1);
    assert!(latest(&member(&seen, &dying), "keys") < 0.5, "{seen}");
}

#[tokio::test]
async fn the_keys_of_etcd_are_listed_as_those_of_retcd() {
    let Some(etcd) = real_etcd() else { return };
    let answers = async |server| {
        let member = Member::start(server, &["--max-txn-ops=2000"]);
        let (client, console) =
            (client(&member.endpoint()), start(&member.endpoint(), &["--command-timeout=60s"]));
        let few = [
            &b"a"[..],
            b"a/",
            b"a//b",
            b"a0",
            b"big",
            b"big0/x",
            b"z/Needle",
            b"z\xff/1",
            b"\xff\xff",
        ]
        .map(Vec::from);
        let many = (0..1200)
            .flat_map(|n| [format!("big/{n}/x"), format!("flat/{n}")])
            .map(String::into_bytes);
        for keys in few.into_iter().chain(many).collect::<Vec<_>>().chunks(1000) {
            client
                .txn(keys.iter().fold(Txn::new(), |txn, key| txn.put(Put::new(key.clone(), "v"))))
                .await
                .unwrap();
        }
        for value in ["1", "2", "3"] {
            client.put(Put::new("a", value)).await.unwrap();
        }
        // All pages together, since their ends depend on the time that they take.
        let all = |path: &str, list: &str, mut request: Value| {
            let mut items = Vec::new();
            loop {
                let page = console.call(&format!("inspection/{path}"), &request).unwrap();
                items.extend(page[list].as_array().cloned().unwrap_or_default());
                if page["next"].is_string() {
                    request["after"] = page["next"].clone();
                } else if page["more"] == true {
                    request["after"] = items.last().unwrap()["name"].clone();
                    request["before_revision"] =
                        items.last().unwrap()["kv"]["mod_revision"].clone();
                } else {
                    for item in &mut items {
                        item.as_object_mut().unwrap().remove("bytes");
                    }
                    return items;
                }
            }
        };
        vec![
            all("children", "children", json!({})),
            all("children", "children", json!({"limit": 2})),
            all("children", "children", json!({"prefix": base64("a/")})),
            all("children", "children", json!({"prefix": base64("big/"), "limit": 700})),
            all(
                "children",
                "children",
                json!({"prefix": base64("flat/"), "after": base64("flat/10")}),
            ),
            all(
                "children",
                "children",
                json!({"separator": base64("/1"), "after": base64("big/1")}),
            ),
            all("search", "keys", json!({"text": base64("nEEdle")})),
            all(
                "search",
                "keys",
                json!({"prefix": base64("big/"), "text": base64("11"), "limit": 7}),
            ),
            all("history", "versions", json!({"key": base64("a"), "limit": 3})),
        ]
    };
    let (etcd, retcd) = (etcd.join("etcd"), server_binary());
    for (position, (etcd, retcd)) in
        answers(&etcd).await.into_iter().zip(answers(&retcd).await).enumerate()
    {
        assert!(
            !retcd.is_empty() && etcd == retcd,
            "{position}: {:?}",
            etcd.iter().zip(&retcd).find(|(a, b)| a != b)
        );
    }
}

#[test]
fn every_user_gets_an_overview_and_a_missing_login_is_named() {
    // etcd 3.6 gives its status only to root.
    let others = [real_etcd(), previous_etcd()].into_iter().flatten().map(|dir| dir.join("etcd"));
    for server in std::iter::once(server_binary()).chain(others) {
        let member = Member::start(&server, &[]);
        let tool = etcdctl(&member.endpoint());
        enable_auth_with(&tool, USERS);
        Printed::until(&tool, "console", |it| {
            it.code == 2
                && it.stdout.is_empty()
                && it.last_line().contains("login required: pass --user")
        });
        let console = start(&member.endpoint(), &["--user=app:secret"]);
        until(
            || overview(&console),
            |it| {
                releases(it).len() == 1
                    && it["members"][0]["state"]["status"]["dbSizeQuota"] == "2147483648"
            },
        );
    }
}

#[test]
fn the_overview_page_gets_the_responses_of_its_calls_or_their_error() {
    let member = Member::start(&server_binary(), &[]);
    let console = start(&member.endpoint(), &[]);
    let request = json!({"curves": ["keys"]});
    for name in ["kinds", "migration"] {
        let both = || {
            let page = console.post("/console/overview", &request)?;
            Ok((page, console.call(&format!("inspection/{name}"), &json!({}))?))
        };
        let (page, _) = until(both, |(page, alone)| page[name] == *alone);
        assert_eq!(page["overview"]["curves"].as_array().map(Vec::len), Some(1));
    }
    let error = console.post("/console/overview", &json!({"points": "many"})).unwrap_err();
    assert!(error.starts_with("400"), "{error}");
    drop(member);
    let error = console.post("/console/overview", &request).unwrap_err();
    assert!(error.starts_with("503"), "{error}");
}

#[tokio::test]
async fn the_placeholder_of_a_revision_bump_is_not_a_key() {
    let (source, dir) = (Member::start(&server_binary(), &[]), tempfile::tempdir().unwrap());
    client(&source.endpoint()).put(Put::new("\0", "the first possible key")).await.unwrap();
    let snapshot = dir.path().join("snapshot");
    let save = format!("snapshot save {}", snapshot.display());
    assert_eq!(Printed::by(&etcdctl(&source.endpoint()), &save).code, 0);
    let member = Member::start_on(&server_binary(), &[], |member_dir| {
        let restored = std::process::Command::new(binary("etcdutl"))
            .args(["snapshot", "restore", "--bump-revision=100", "--mark-compacted", "--data-dir"])
            .args([member_dir.join("data"), snapshot])
            .output()
            .unwrap();
        assert!(restored.status.success(), "{restored:?}");
    });
    let console = start(&member.endpoint(), &[]);
    let [usage, children] = ["inspection/usage", "inspection/children"]
        .map(|path| until(|| console.call(path, &json!({})), |_| true));
    assert_eq!([&usage["total"]["keys"], &usage["count"], &children["keys"]], ["1"; 3]);
    assert_eq!(children["children"][0]["name"], base64("\0"));
    until(|| overview(&console), |it| (latest(it, "keys") - 1.0).abs() < 0.5);
}

#[test]
fn an_endpoint_of_another_cluster_is_named_when_no_member_answers() {
    let [old, mut new] = [(); 2].map(|()| Member::start(&server_binary(), &[]));
    new.process().kill();
    let console = start(&format!("{},{}", old.endpoint(), new.endpoint()), &[]);
    let error = || Ok(overview(&console).err().unwrap_or_default());
    let endpoints = [old.endpoint(), new.endpoint()];
    drop(old);
    until(error, |it| endpoints.iter().all(|endpoint| it.contains(endpoint)));
    new.crash_and_restart();
    until(error, |it| it.contains("start etcdctl console again"));
}

#[test]
fn a_changed_password_ends_the_console() {
    let member = Member::start(&server_binary(), &[]);
    let tool = etcdctl(&member.endpoint());
    enable_auth_with(&tool, USERS);
    let mut console = start(&member.endpoint(), &["--user=app:secret"]);
    let change = [
        "--user=root:secret",
        "--dial-timeout=1h",
        "--command-timeout=1h",
        "user",
        "passwd",
        "app",
        "--interactive=false",
    ];
    assert_eq!(tool.run_with_input(&change, b"another\n").code, 0);
    assert_eq!(console.process.wait(TIMEOUT).code(), Some(2));
    assert!(console.process.last_lines(1).contains("the password is wrong"));
}

#[tokio::test]
async fn only_root_sees_the_busiest_clients_and_the_slow_requests() {
    let mut cluster = Cluster::start(Plan::new(2)).await;
    let (first, second) = (cluster.endpoint(0), cluster.endpoint(1));
    enable_auth_with(&etcdctl(&first), USERS);
    let request = json!({"clients": true, "curves": ["keys"]});
    let console = start(&first, &["--user=app:secret"]);
    until(
        || Ok(console.call("inspection/overview", &request).err().unwrap_or_default()),
        |error| error.starts_with("403"),
    );
    until(|| overview(&console), |it| releases(it).len() == 2 && it["clients"].is_null());

    let console = start(&first, &["--user=root:secret"]);
    let root = client(&second).with_credentials("root", "secret");
    for number in 0..20 {
        root.put(Put::new(format!("/registry/pods/{number}"), "secret value")).await.unwrap();
    }
    let clients = until(
        || console.call("inspection/overview", &request),
        |it| it["clients"]["prefixes"].is_array(),
    )["clients"]
        .clone();
    let busiest = ["users", "addresses", "prefixes"]
        .map(|list| clients[list][0]["name"].as_str().unwrap().to_owned());
    assert_eq!(busiest, ["root", "127.0.0.1", "/registry/pods/"].map(base64), "{clients}");

    // Without a quorum the put waits until its client gives up.
    cluster.kill(0);
    root.with_timeout(Duration::from_secs(1))
        .put(Put::new("late", "secret value"))
        .await
        .unwrap_err();
    let is_late = |it: &Value| {
        it["key"] == base64("late")
            && it["method"] == "Put"
            && it["user"] == base64("root")
            && it["code"].is_string()
    };
    let slow = until(
        || console.call("inspection/overview", &request),
        |it| it["clients"]["slow_requests"].as_array().is_some_and(|all| all.iter().any(is_late)),
    );
    assert!(!slow.to_string().contains(&base64("secret value")));
}
