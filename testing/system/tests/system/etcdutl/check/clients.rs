//! Derives what a migration changes for clients: makes every call of `calls.txt` without a login,
//! as a user and as root, at each etcd release and at retcd.

use std::collections::BTreeSet;
use std::io::BufRead;
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine};
use retcd_preflight::newly_refused_calls;
use retcd_testkit::{Member, TIMEOUT, binary, etcd_34, http, older_etcd, previous_etcd, real_etcd};
use serde_json::Value;

use super::{check, stop};

const USERS: [(&str, &str); 9] = [
    ("auth/user/add", r#"{"name":"root","password":"p"}"#),
    ("auth/role/add", r#"{"name":"root"}"#),
    ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
    ("auth/user/add", r#"{"name":"ci","password":"p"}"#),
    ("auth/role/add", r#"{"name":"ci"}"#),
    ("auth/user/grant", r#"{"user":"ci","role":"ci"}"#),
    ("auth/role/grant", r#"{"name":"ci","perm":{"permType":2,"key":<ci/>,"range_end":<ci0>}}"#),
    ("auth/role/grant", r#"{"name":"ci","perm":{"permType":1,"key":<write-only>}}"#),
    ("auth/enable", "{}"),
];

/// Restored before each call.
const LEASES: [(&str, &str); 5] = [
    ("lease/grant", r#"{"ID":1,"TTL":600}"#),
    ("lease/grant", r#"{"ID":2,"TTL":600}"#),
    ("lease/grant", r#"{"ID":3,"TTL":600}"#),
    ("kv/put", r#"{"key":<other>,"lease":1}"#),
    ("kv/put", r#"{"key":<ci/a>,"lease":2}"#),
];

/// From worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    NoRoute,
    Denied,
    /// The caller may make the call, but its arguments are wrong.
    Failed,
    Served,
}

/// The name, route and request of each call.
fn calls() -> impl Iterator<Item = [&'static str; 3]> {
    let lines = include_str!("calls.txt").lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| line.split(" | ").collect::<Vec<_>>().try_into().unwrap())
}

/// Returns the outcome and the first message of the response.
fn call(member: &Member, route: &str, request: &str, token: &str) -> (Outcome, Value) {
    let parts = request.split(['<', '>']).enumerate().map(|(index, text)| {
        if index % 2 == 0 { text.to_owned() } else { format!("{:?}", BASE64_STANDARD.encode(text)) }
    });
    let (path, body) = (format!("/v3/{route}"), parts.collect::<String>());
    let headers =
        if token.is_empty() { String::new() } else { format!("Authorization: {token}\r\n") };
    let request =
        http::Request { headers: &headers, body: &body, ..http::Request::new("POST", &path) };
    let (response, stream) = request.open(&member.endpoint()).unwrap();
    let line = stream.lines().next().transpose().unwrap().unwrap_or_default();
    let has = |texts: [&str; 2]| texts.iter().any(|text| line.contains(text));
    let outcome = if line == "Not Found" {
        Outcome::NoRoute
    } else if line.is_empty() || has(["permission denied", "user name is empty"]) {
        // A denied `observe` ends without a message.
        Outcome::Denied
    } else if response.status != 200 || has(["\"error\"", "\"canceled\""]) {
        Outcome::Failed
    } else {
        Outcome::Served
    };
    (outcome, serde_json::from_str(&line).unwrap_or_default())
}

fn start(program: &Path, flags: &[&str]) -> Member {
    let member =
        Member::start(program, &[&["--bcrypt-cost=4", "--unsafe-no-fsync"], flags].concat());
    for (route, request) in USERS {
        assert_eq!(call(&member, route, request, "").0, Outcome::Served, "{route}");
    }
    member
}

/// The outcomes of all calls for all three callers. The last call disables authentication.
fn outcomes(member: &Member) -> Vec<(&'static str, Outcome)> {
    let [user, root] = ["ci", "root"].map(|name| {
        let login = format!(r#"{{"name":"{name}","password":"p"}}"#);
        call(member, "auth/authenticate", &login, "").1["token"].as_str().unwrap().to_owned()
    });
    let (_, list) = call(member, "cluster/member/list", "{}", &root);
    let peer_url = list["members"][0]["peerURLs"][0].as_str().unwrap();
    let mut outcomes = Vec::new();
    for [name, route, request] in calls() {
        for token in ["", &user, &root] {
            for (route, request) in LEASES {
                call(member, route, request, &root);
            }
            outcomes
                .push((name, call(member, route, &request.replace("$PEER", peer_url), token).0));
        }
    }
    outcomes
}

fn worse<'a>(before: &[(&'a str, Outcome)], after: &[(&str, Outcome)]) -> BTreeSet<&'a str> {
    before.iter().zip(after).filter(|(old, new)| new.1 < old.1).map(|(old, _)| old.0).collect()
}

#[test]
fn the_table_has_exactly_the_calls_that_stop_working() {
    let retcd = start(&binary("etcd"), &[]);
    let api = http::get(&retcd.endpoint(), "/openapi.json").json();
    for route in api["paths"].as_object().unwrap().keys().filter_map(|it| it.strip_prefix("/v3/")) {
        let is_exempt =
            ["inspection/", "operations/", "kv/lease/"].iter().any(|it| route.starts_with(it));
        assert!(is_exempt || calls().any(|[_, known, _]| known == route), "{route} is not called");
    }
    let after = outcomes(&retcd);
    // Only full runs have this release.
    let late_35 = std::env::var_os("ETCD_LATE_35").map(PathBuf::from);
    let dirs = [older_etcd(), late_35, previous_etcd(), real_etcd()].into_iter().flatten();
    for program in dirs.map(|dir| dir.join("etcd")).chain(etcd_34()) {
        let etcd = start(&program, &[]);
        let version = http::get(&etcd.endpoint(), "/version").json();
        let numbers = version["etcdserver"].as_str().unwrap().split('.');
        let numbers: Vec<u32> = numbers.map(|it| it.parse().unwrap()).collect();
        let listed: BTreeSet<_> = newly_refused_calls(numbers[1], numbers[2]).collect();
        assert_eq!(worse(&outcomes(&etcd), &after), listed, "{version}");
    }
}

#[test]
fn the_report_names_the_calls_that_the_settings_refuse() {
    let Some(programs) = older_etcd() else { return };
    let mut etcd = start(&programs.join("etcd"), &[]);
    stop(&mut etcd);
    let line = format!("--data-dir {}", etcd.data_dir().display());
    let report = check(&line);
    report.expect(&[]).expect_warning("`member list` without a login, unlike etcd before 3.5.28");
    assert!(newly_refused_calls(5, 1).all(|call| report.0.to_string().contains(call)));
    let warnings = check(&format!("{line} --allow-legacy-access")).findings("warnings").concat();
    assert!(warnings.contains("`compact`") && !warnings.contains("member list"), "{warnings}");
}

#[test]
fn the_flag_opens_only_the_member_list_the_status_and_renewals() {
    let mut closed = start(&binary("etcd"), &[]);
    let open = start(&binary("etcd"), &["--allow-legacy-access"]);
    for route in ["cluster/member/list", "maintenance/status", "lease/keepalive"] {
        assert_eq!(call(&open, route, "{}", "expired.1").0, Outcome::Served);
    }
    for name in ["conditions", "health", "migration", "overview"] {
        assert_eq!(call(&open, &format!("inspection/{name}"), "{}", "").0, Outcome::Denied);
    }
    let opened = worse(&outcomes(&open), &outcomes(&closed));
    assert_eq!(opened, ["endpoint status", "lease keep-alive", "member list"].into());
    closed.process().expect("set --allow-legacy-access", TIMEOUT);
}
