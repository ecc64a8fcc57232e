//! Rebuilds users, roles, limits and members from audit logs alone, after random changes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use retcd_testkit::fixture::{Numbers, etcdctl_of};
use retcd_testkit::wait::{ensure, equal, until_blocking};
use retcd_testkit::{CLUSTER_TIMEOUT, Cluster, MemberPlan, Plan, Port, TIMEOUT, Tool, http, skip};
use serde_json::{Value, json};

use crate::fixture::{audit_lines, is_ours};

/// The attributes of each object, by its kind and identity.
type State = BTreeMap<Vec<String>, Value>;

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn identity(object: &str, line: &Value) -> Vec<String> {
    let (first, second) = (&line["names"][0], &line["names"][1]);
    let parts = match object {
        "member" => vec![&line["member"]],
        "permission" => vec![first, &line["key"], &line["range_end"]],
        "limit" => vec![first, &line["scope"]],
        "user_role" => vec![first, second],
        _ => vec![first],
    };
    [object.to_owned()].into_iter().chain(parts.into_iter().map(text)).collect()
}

/// Returns whether the object existed.
fn set(state: &mut State, object: &str, line: &Value) -> bool {
    let is_learner = line["kind"] == "learner" || line["kind"] == "observer";
    let attributes = json!([line["type"], line["limits"], line["peer_urls"], is_learner]);
    state.insert(identity(object, line), attributes).is_some()
}

fn from_state_lines(log: &Path) -> State {
    let mut state = State::new();
    for line in audit_lines(log).iter().filter(|line| line["method"] == "State") {
        let object = &text(&line["object"]);
        match &*text(&line["action"]) {
            "reset" => state.clear(),
            "remove" => assert!(state.remove(&identity(object, line)).is_some(), "{line}"),
            action => assert_eq!(set(&mut state, object, line), action == "update", "{line}"),
        }
    }
    state
}

/// Replays the successful calls at all members. It lacks the members that no call has added.
fn from_call_lines(logs: &[PathBuf]) -> State {
    let mut lines: Vec<_> = logs.iter().flat_map(|log| audit_lines(log)).collect();
    lines.sort_by_key(|line| text(&line["time"]));
    let mut state = State::new();
    for line in lines.iter().filter(|line| line["result"] == "OK") {
        let name = text(&line["names"][0]);
        let (object, exists) = match &*text(&line["method"]) {
            "AuthEnable" => ("authentication", true),
            "UserAdd" => ("user", true),
            "RoleAdd" => ("role", true),
            "UserGrantRole" => ("user_role", true),
            "UserRevokeRole" => ("user_role", false),
            "RoleGrantPermission" => ("permission", true),
            "RoleRevokePermission" => ("permission", false),
            "SetLimit" => ("limit", line["limits"] != json!({})),
            "MemberAdd" | "AddObserver" => ("member", true),
            "MemberRemove" => ("member", false),
            "MemberUpdate" => {
                state.get_mut(&identity("member", line)).unwrap()[2] = line["peer_urls"].clone();
                continue;
            }
            "UserDelete" => {
                state.retain(|id, _| id[0] != "user_role" || id[1] != name);
                ("user", false)
            }
            "RoleDelete" => {
                state.retain(|id, _| id[0] != "user_role" || id[2] != name);
                state.retain(|id, _| id[0] != "permission" || id[1] != name);
                ("role", false)
            }
            _ => continue,
        };
        if exists {
            set(&mut state, object, line);
        } else {
            state.remove(&identity(object, line));
        }
    }
    state
}

fn from_api(endpoint: &str) -> State {
    let login = http::post(endpoint, "/v3/auth/authenticate", r#"{"name":"root","password":"s"}"#);
    let headers = &format!("Authorization: {}\r\n", text(&login.json()["token"]));
    let list = |path: &str, request: Value, field: &str| {
        let (path, body) = (&format!("/v3/{path}"), &request.to_string());
        let request = http::Request { headers, body, ..http::Request::new("POST", path) };
        request.send(endpoint).unwrap().json()[field].as_array().cloned().unwrap_or_default()
    };
    let bytes = |it: &Value| String::from_utf8(BASE64_STANDARD.decode(text(it)).unwrap()).unwrap();
    let number = |it: &Value| text(it).parse::<u64>().unwrap();
    let mut state = State::new();
    let mut add = |object, line| set(&mut state, object, &line);
    add("authentication", json!({}));
    for user in list("auth/user/list", json!({}), "users") {
        add("user", json!({"names": [user]}));
        for role in list("auth/user/get", json!({"name": user}), "roles") {
            add("user_role", json!({"names": [user, role]}));
        }
    }
    for role in list("auth/role/list", json!({}), "roles") {
        add("role", json!({"names": [role]}));
        // The permission of the root role is implicit.
        for it in
            list("auth/role/get", json!({"role": role}), "perm").iter().filter(|_| role != "root")
        {
            let (key, end) = (bytes(&it["key"]), bytes(&it["range_end"]));
            let kind = it["permType"].as_str().unwrap_or("read").to_lowercase();
            add("permission", json!({"names": [role], "key": key, "range_end": end, "type": kind}));
        }
    }
    for limit in list("inspection/limits", json!({}), "limits").iter().map(|it| &it["limit"]) {
        let amounts = limit["allowed"].as_object().unwrap().iter();
        let amounts: Value = amounts.map(|(name, amount)| (name, number(amount))).collect();
        let scope = if limit["user"].is_null() { "prefix" } else { "user" };
        let name = text(&limit["user"]) + &bytes(&limit["prefix"]);
        add("limit", json!({"names": [name], "scope": scope, "limits": amounts}));
    }
    for member in list("cluster/member/list", json!({"linearizable": true}), "members") {
        let id = format!("{:x}", number(&member["ID"]));
        let kind = if member["isLearner"] == true { "learner" } else { "voter" };
        add("member", json!({"member": id, "peer_urls": member["peerURLs"], "kind": kind}));
    }
    state
}

fn random_command(numbers: &mut Numbers) -> String {
    let mut pick = |choices: &[&str]| choices[numbers.index(choices.len())].to_owned();
    // A user, a role and a prefix may have the same name.
    let [user, role, key] = [(); 3].map(|()| pick(&["app", "é\"\u{202e}\\"]));
    let range = key + &pick(&["", " --prefix", " --from-key"]);
    let subject = pick(&["--for-user", "--prefix"]) + " " + &user;
    let amount = pick(&["--writes", "--reads", "--watches"]) + &pick(&["=0", "=7", "=900"]);
    let grant =
        format!("role grant-permission {role} {} {range}", pick(&["read", "write", "readwrite"]));
    let removal = pick(&[&format!("user delete {user}"), &format!("role delete {role}")]);
    pick(&[
        &format!("user add {user} --no-password"),
        &format!("user grant-role {user} {role}"),
        &format!("user revoke-role {user} {role}"),
        &format!("role add {role}"),
        &format!("role revoke-permission {role} {range}"),
        &format!("limit set {subject} {amount}"),
        &format!("limit remove {subject}"),
        &grant,
        &grant,
        &removal,
    ])
}

fn root_of(cluster: &Cluster, slot: usize) -> Tool {
    // A command that times out may take effect although its line shows an error.
    let root = etcdctl_of(cluster, slot).with_env("ETCDCTL_COMMAND_TIMEOUT", "1m");
    root.with_env("ETCDCTL_USER", "root:s")
}

/// Waits until the state lines of each log, and the call lines of all, give the cluster's state.
fn assert_rebuilt(cluster: &Cluster, logs: &[PathBuf]) {
    let started = cluster.slots().into_iter().map(|slot| json!([cluster.peer_url(slot)]));
    let started: Vec<_> = started.collect();
    until_blocking(TIMEOUT, || {
        let mut actual = from_api(&cluster.endpoint(0));
        logs.iter().try_for_each(|log| equal(&from_state_lines(log), &actual))?;
        actual.retain(|_, attributes| !started.contains(&attributes[2]));
        equal(&from_call_lines(logs), &actual)
    });
}

#[tokio::test]
async fn users_roles_limits_and_members_can_be_rebuilt_from_the_log() {
    if !is_ours() {
        return skip("etcd has no access log");
    }
    let dir = tempfile::tempdir().unwrap();
    let users = r#"{"roles": [{"name": "app", "permissions": [{"type": "read", "key": "app"}]}],
        "users": [{"name": "root", "passwordFile": "root"}, {"name": "app", "roles": ["app"]}]}"#;
    std::fs::write(dir.path().join("users.json"), users).unwrap();
    std::fs::write(dir.path().join("root"), "s").unwrap();
    let logs = ["first.log", "second.log"].map(|name| dir.path().join(name));
    let plan = |slot: usize| {
        let log = format!("--access-log={}", logs[slot].display());
        MemberPlan::new().with_args(&[&log, "--access-log-prefixes=other/"])
    };
    let mut cluster = Cluster::start(Plan::of(vec![plan(0)])).await;
    cluster.stop(0).await;
    let file = format!("--auth-file={}", dir.path().join("users.json").display());
    cluster.start_again_with(0, plan(0).with_args(&[&file]));
    cluster.process(0).expect("ready to serve client requests", CLUSTER_TIMEOUT);
    let root = root_of(&cluster, 0);
    let token = root.expect(&["member", "token"]);
    cluster.join(plan(1).with_args(&["--observer", "--join-token", token.trim()]));
    cluster.process(1).expect("this member has caught up", CLUSTER_TIMEOUT);
    // A limit needs the newest feature level, at which a grant replaces the earlier one.
    let limit = ["limit", "set", "--for-user", "app", "--writes=1"];
    until_blocking(CLUSTER_TIMEOUT, || ensure(root.run(&limit).code == 0, "limits are refused"));

    let mut numbers = Numbers(1);
    for round in 0..6 {
        let is_down = round % 3 == 1;
        if is_down {
            cluster.kill(1);
        }
        for _ in 0..25 {
            let tool = root_of(&cluster, if is_down { 0 } else { numbers.index(2) });
            tool.run(&random_command(&mut numbers).split(' ').collect::<Vec<_>>());
        }
        if is_down {
            cluster.start_again(1);
            cluster.process(1).expect("ready to serve client requests", CLUSTER_TIMEOUT);
        }
        assert_rebuilt(&cluster, &logs);
    }
    let ports = [(); 3].map(|()| Port::reserve());
    let urls = |ports: &[Port]| ports.iter().map(Port::url).collect::<Vec<_>>().join(",");
    let added =
        root.expect(&["member", "add", "new", "--learner", "--peer-urls", &urls(&ports[..1])]);
    let id = added.split_whitespace().nth(1).unwrap();
    for args in [&["update", id, "--peer-urls", &urls(&ports[1..])][..], &["remove", id]] {
        assert_rebuilt(&cluster, &logs);
        root.expect(&[&["member"], args].concat());
    }
    assert_rebuilt(&cluster, &logs);

    let lines = audit_lines(&logs[0]);
    let removed = lines.iter().filter(|line| line["action"] == "remove");
    let removed: BTreeSet<_> = removed.map(|line| text(&line["object"])).collect();
    assert_eq!(removed.len(), 6, "the commands have removed only {removed:?}");
    assert!(lines.iter().any(|it| it["method"] == "AuthEnable" && it["source"] == "--auth-file"));
    assert!(
        lines.iter().any(|it| it["method"] == "Join" && it["peer_urls"][0] == cluster.peer_url(1))
    );
}
