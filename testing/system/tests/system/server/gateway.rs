//! The JSON gateway, called by curl. If `ETCD_REAL` names a release of etcd, the same calls must have the same results
//! there.

use std::path::PathBuf;

use retcd_testkit::http::Response;
use retcd_testkit::wait::{ensure, until_blocking};
use retcd_testkit::{Member, Process, TIMEOUT, http, real_etcd, server_binary};
use serde_json::{Value, json};
use tempfile::TempDir;

/// The servers whose responses must be equal: ours, and that of `ETCD_REAL`.
fn servers() -> Vec<PathBuf> {
    let real = real_etcd().map(|dir| dir.join("etcd"));
    std::iter::once(server_binary()).chain(real).collect()
}

fn url(member: &Member, path: &str) -> String {
    format!("http://{}{path}", member.endpoint())
}

/// Runs curl to its end.
fn curl(member: &Member, path: &str, args: &[&str]) -> Response {
    http::curl(&url(member, path), args).unwrap()
}

fn post(member: &Member, path: &str, body: &str) -> Response {
    curl(member, path, &["--data-binary", body])
}

/// The response to a call that must succeed.
#[track_caller]
fn call(member: &Member, path: &str, body: &Value) -> Value {
    let response = post(member, path, &body.to_string());
    assert_eq!(
        (response.status, response.header("content-type")),
        (200, Some("application/json")),
        "{path} {body}: {}",
        response.body
    );
    response.json()
}

/// Starts a curl that prints each line of a stream when it arrives.
fn open_stream(member: &Member, path: &str, args: &[&str]) -> Process {
    Process::spawn(http::curl_command(args).arg(url(member, path)))
}

/// The next line of a stream.
#[track_caller]
fn next_line(stream: &mut Process) -> Value {
    let line = stream.expect("{", TIMEOUT);
    serde_json::from_str(&line).unwrap_or_else(|error| panic!("{line}: {error}"))
}

/// A response without its header, which differs between two members.
fn without_header(mut response: Value) -> Value {
    if let Some(fields) = response.as_object_mut() {
        fields.remove("header");
    }
    response
}

/// An error without the field `error`, which repeats the message for clients of etcd before 3.6. etcd 3.7 leaves it out.
#[track_caller]
fn without_repetition(mut error: Value) -> Value {
    if let Some(text) = error.as_object_mut().and_then(|fields| fields.remove("error")) {
        assert_eq!(text, error["message"]);
    }
    error
}

#[test]
fn examples_of_etcds_documentation_work() {
    for server in servers() {
        let member = Member::start(&server, &[]);
        let put = call(&member, "/v3/kv/put", &json!({"key": "Zm9v", "value": "YmFy"}));
        assert_eq!(put["header"]["revision"], "2");
        for name in ["cluster_id", "member_id", "raft_term"] {
            assert!(put["header"][name].as_str().expect("a string").parse::<u64>().is_ok());
        }

        let kv = json!({
            "key": "Zm9v", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "YmFy",
        });
        let one = call(&member, "/v3/kv/range", &json!({"key": "Zm9v"}));
        assert_eq!(without_header(one), json!({"kvs": [kv], "count": "1"}));
        let prefix = call(&member, "/v3/kv/range", &json!({"key": "Zm9v", "range_end": "Zm9w"}));
        assert_eq!(without_header(prefix), json!({"kvs": [kv], "count": "1"}));
        let none = call(&member, "/v3/kv/range", &json!({"key": "bm9uZQ=="}));
        assert_eq!(without_header(none), json!({}));

        let created = json!({
            "compare": [{"createRevision": "2", "target": "CREATE", "key": "Zm9v"}],
            "success": [{"requestPut": {"key": "Zm9v", "value": "YmF6", "prev_kv": true}}],
        });
        assert_eq!(without_header(call(&member, "/v3/kv/txn", &created))["succeeded"], json!(true));
        let version = json!({
            "compare": [{"version": "4", "result": "EQUAL", "target": "VERSION", "key": "Zm9v"}],
            "success": [{"requestRange": {"key": "Zm9v"}}],
            "failure": [{"request_delete_range": {"key": "Zm9v"}}],
        });
        let failed = without_header(call(&member, "/v3/kv/txn", &version));
        assert_eq!(failed["responses"][0]["response_delete_range"]["deleted"], "1");
        assert!(failed.get("succeeded").is_none(), "{failed}");
    }
}

#[test]
fn leases_are_granted_renewed_and_revoked() {
    for server in servers() {
        let member = Member::start(&server, &[]);
        let granted = call(&member, "/v3/lease/grant", &json!({"ID": "-7", "TTL": 600}));
        assert_eq!(without_header(granted), json!({"ID": "-7", "TTL": "600"}));
        call(&member, "/v3/kv/put", &json!({"key": "Zm9v", "lease": -7}));

        let renewed = call(&member, "/v3/lease/keepalive", &json!({"ID": -7}));
        let renewed = without_header(renewed["result"].clone());
        assert_eq!(renewed, json!({"ID": "-7", "TTL": "600"}));
        let twice = post(&member, "/v3/lease/keepalive", r#"{"ID":"-7"}{"ID":"8"}"#);
        let lines: Vec<Value> =
            twice.body.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        assert_eq!(lines.len(), 2);
        assert_eq!(without_header(lines[1]["result"].clone()), json!({"ID": "8"}));

        for path in ["/v3/lease/timetolive", "/v3/kv/lease/timetolive"] {
            let left = call(&member, path, &json!({"ID": "-7", "keys": true}));
            assert_eq!(left["grantedTTL"], "600");
            assert_eq!(left["keys"], json!(["Zm9v"]));
        }
        let leases = call(&member, "/v3/lease/leases", &json!({}));
        assert_eq!(without_header(leases), json!({"leases": [{"ID": "-7"}]}));
        assert_eq!(
            without_header(call(&member, "/v3/kv/lease/revoke", &json!({"ID": -7}))),
            json!({})
        );
        let missing = post(&member, "/v3/lease/revoke", r#"{"ID":-7}"#);
        let text = "etcdserver: requested lease not found";
        assert_eq!(missing.status, 404);
        assert_eq!(without_repetition(missing.json()), json!({"code": 5, "message": text}));
    }
}

#[test]
fn members_and_status_can_be_read() {
    for server in servers() {
        let member = Member::start(&server, &[]);
        let list = call(&member, "/v3/cluster/member/list", &json!({}));
        let member_id = list["header"]["member_id"].clone();
        assert_eq!(list["members"][0]["ID"], member_id);
        assert_eq!(list["members"][0]["name"], "m1");
        assert_eq!(list["members"][0]["clientURLs"], json!([url(&member, "")]));
        let status = call(&member, "/v3/maintenance/status", &json!({}));
        assert_eq!(status["leader"], member_id);
        for name in ["dbSize", "raftIndex", "raftTerm", "raftAppliedIndex", "dbSizeInUse"] {
            assert!(
                status[name].as_str().is_some_and(|text| text.parse::<u64>().is_ok()),
                "{name}"
            );
        }
        assert!(call(&member, "/v3/maintenance/hash", &json!({}))["hash"].is_u64());
    }
}

#[test]
fn a_watch_receives_the_events_of_another_process() {
    for server in servers() {
        let member = Member::start(&server, &[]);
        let create = r#"{"create_request":{"key":"Zm9v","range_end":"Zm9w","prev_kv":true}}"#;
        let mut watch = open_stream(&member, "/v3/watch", &["--data-binary", create]);
        assert_eq!(next_line(&mut watch)["result"]["created"], json!(true));
        // The end of the request body does not end the watch.
        for value in ["YQ==", "Yg=="] {
            call(&member, "/v3/kv/put", &json!({"key": "Zm9v", "value": value}));
            let event = &next_line(&mut watch)["result"]["events"][0];
            assert_eq!(event["kv"]["value"], value);
            assert!(event.get("type").is_none(), "a put has no type: {event}");
        }
        call(&member, "/v3/kv/deleterange", &json!({"key": "Zm9v"}));
        let event = &next_line(&mut watch)["result"]["events"][0];
        assert_eq!(
            (&event["type"], &event["prev_kv"]["value"]),
            (&json!("DELETE"), &json!("Yg=="))
        );
    }
}

#[test]
fn one_stream_can_have_several_watches() {
    for server in servers() {
        let member = Member::start(&server, &[]);
        let body = r#"{"create_request":{"key":"YQ==","watch_id":"1"}}
            {"create_request":{"key":"Yg==","watch_id":"2"}}{"cancel_request":{"watch_id":1}}"#;
        let mut watch = open_stream(&member, "/v3/watch", &["--data-binary", body]);
        assert_eq!(next_line(&mut watch)["result"]["watch_id"], "1");
        assert_eq!(next_line(&mut watch)["result"]["watch_id"], "2");
        let canceled = &next_line(&mut watch)["result"];
        assert_eq!((&canceled["watch_id"], &canceled["canceled"]), (&json!("1"), &json!(true)));
        for key in ["YQ==", "Yg=="] {
            call(&member, "/v3/kv/put", &json!({"key": key}));
        }
        let event = &next_line(&mut watch)["result"];
        assert_eq!(
            (&event["watch_id"], &event["events"][0]["kv"]["key"]),
            (&json!("2"), &json!("Yg=="))
        );
    }
}

/// With curl, etcd responds only after the request body has ended.
#[test]
fn responses_arrive_while_the_request_body_is_open() {
    let member = Member::start(&server_binary(), &[]);
    call(&member, "/v3/lease/grant", &json!({"ID": 7, "TTL": 600}));
    let upload = ["--request", "POST", "--upload-file", "."];
    let mut keep_alive = open_stream(&member, "/v3/lease/keepalive", &upload);
    for id in ["7", "8"] {
        keep_alive.send_line(&json!({"ID": id}).to_string());
        assert_eq!(next_line(&mut keep_alive)["result"]["ID"], id);
    }
    keep_alive.send_all(b"");
    assert!(keep_alive.wait(TIMEOUT).success());
}

#[test]
fn http_2_and_older_path_prefixes_work() {
    let member = Member::start(&server_binary(), &[]);
    for (index, prefix) in ["/v3", "/v3beta", "/v3alpha"].into_iter().enumerate() {
        let args = ["--http2-prior-knowledge", "--data-binary", r#"{"key":"Zm9v"}"#];
        let put = curl(&member, &format!("{prefix}/kv/put"), &args);
        assert_eq!(put.status, 200);
        assert_eq!(put.json()["header"]["revision"], (index + 2).to_string());
    }
    let create = r#"{"create_request":{"key":"Zm9v","start_revision":3}}"#;
    let args = ["--http2-prior-knowledge", "--data-binary", create];
    let mut watch = open_stream(&member, "/v3/watch", &args);
    assert_eq!(next_line(&mut watch)["result"]["created"], json!(true));
    let events = &next_line(&mut watch)["result"]["events"];
    assert_eq!(events[0]["kv"]["mod_revision"], "3");
}

#[test]
fn a_watch_ends_when_its_client_disconnects() {
    let member = Member::start(&server_binary(), &[]);
    let watchers = || http::metric(&member.endpoint(), "etcd_debugging_mvcc_watcher_total");
    for version in ["--http1.1", "--http2-prior-knowledge"] {
        let create = r#"{"create_request":{"key":"Zm9v"}}"#;
        let mut watch = open_stream(&member, "/v3/watch", &[version, "--data-binary", create]);
        next_line(&mut watch);
        assert_eq!(watchers(), 1);
        watch.kill();
        watch.wait(TIMEOUT);
        until_blocking(TIMEOUT, || {
            ensure(watchers() == 0, &format!("{version}: the watch outlives its client"))
        });
    }
}

/// A request that is refused, with its status and gRPC code.
struct BadRequest {
    path: &'static str,
    body: &'static str,
    status: u16,
    code: u8,
}

const fn bad_request(path: &'static str, body: &'static str, status: u16, code: u8) -> BadRequest {
    BadRequest { path, body, status, code }
}

#[test]
fn bad_requests_are_refused_with_etcds_codes() {
    let table = [
        bad_request("/v3/kv/put", r#"{"key":"no base64"}"#, 400, 3),
        bad_request("/v3/kv/put", r#"{"key":"!!","value":"YmFy"}"#, 400, 3),
        bad_request("/v3/kv/put", r#"{"key":5}"#, 400, 3),
        bad_request("/v3/kv/put", r#"{"key":"Zm9v","lease":"seven"}"#, 400, 3),
        bad_request("/v3/kv/put", r#"{"key":"Zm9v","prev_kv":"true"}"#, 400, 3),
        bad_request("/v3/kv/put", r#"{"key":"Zm9v""#, 400, 3),
        bad_request("/v3/kv/put", "nonsense", 400, 3),
        bad_request("/v3/kv/put", "[]", 400, 3),
        bad_request("/v3/kv/put", "", 400, 3),
        bad_request("/v3/kv/put", "{}", 400, 3),
        bad_request("/v3/kv/put", r#"{"key":"Zm9v","lease":"7"}"#, 404, 5),
        bad_request("/v3/kv/range", r#"{"key":"Zm9v","revision":"99"}"#, 400, 11),
        bad_request("/v3/kv/range", r#"{"key":"Zm9v","limit":1.5}"#, 400, 3),
        bad_request("/v3/kv/txn", r#"{"compare":{}}"#, 400, 3),
        bad_request("/v3/lease/grant", r#"{"TTL":"9000000001"}"#, 400, 11),
        bad_request("/v3/auth/authenticate", r#"{"name":"a","password":"b"}"#, 400, 9),
    ];
    for server in servers() {
        let member = Member::start(&server, &[]);
        for BadRequest { path, body, status, code } in &table {
            let response = post(&member, path, body);
            let json = response.json();
            let context = format!("{} {path} {body}: {json}", server.display());
            assert_eq!((response.status, &json["code"]), (*status, &json!(code)), "{context}");
            assert_eq!(response.header("content-type"), Some("application/json"), "{context}");
            assert!(json["message"].as_str().is_some_and(|text| !text.is_empty()), "{context}");
            without_repetition(json);
        }
        // None of these requests had an effect. Text after the message is ignored.
        let put = post(&member, "/v3/kv/put", r#"{"key":"Zm9v","no_such_field":1} trailing"#);
        assert_eq!((put.status, &put.json()["header"]["revision"]), (200, &json!("2")));
        let one = call(&member, "/v3/kv/range", &json!({"key": "Zm9v", "limit": null}));
        assert_eq!(one["count"], "1");
    }
}

/// etcd 3.5 responds differently, because it uses another version of its gateway library.
#[test]
fn unknown_paths_and_methods_are_refused_as_in_etcd_3_7() {
    let member = Member::start(&server_binary(), &[]);
    let refusal = |text: &str, code: u8| json!({"error": text, "code": code, "message": text});
    for path in ["/v3/", "/v3/kv/nope", "/v3/kv/put/", "/v3beta/nope"] {
        let response = post(&member, path, "{}");
        assert_eq!((response.status, response.json()), (404, refusal("Not Found", 5)), "{path}");
    }
    for method in ["GET", "PUT", "DELETE"] {
        let response = curl(&member, "/v3/kv/put", &["--request", method]);
        assert_eq!((response.status, response.json()), (501, refusal("Method Not Allowed", 12)));
    }
    let sorted = post(&member, "/v3/kv/range", r#"{"key":"Zm9v","sort_order":"SIDEWAYS"}"#);
    assert_eq!(sorted.status, 200);
    for body in ["nonsense", r#"{"create_request":{"key":"!!"}}"#, r#"{"create_request":"#] {
        let response = post(&member, "/v3/watch", body);
        assert_eq!((response.status, &response.json()["code"]), (400, &json!(3)), "{body}");
    }
    // A WebSocket handshake without version and key.
    let upgrade = ["--header", "Connection: Upgrade", "--header", "Upgrade: websocket"];
    assert_eq!(curl(&member, "/v3/watch", &upgrade).status, 400);
}

#[test]
fn large_requests_are_refused() {
    let member = Member::start(&server_binary(), &[]);
    let dir = TempDir::new().expect("a temporary directory can be made");
    let put = |value_bytes: usize| {
        let file = dir.path().join("put.json");
        let value = "AAAA".repeat(value_bytes / 3);
        std::fs::write(&file, format!(r#"{{"key":"Zm9v","value":"{value}"}}"#)).expect("a file");
        let body = format!("@{}", file.display());
        let response = curl(&member, "/v3/kv/put", &["--data-binary", &body]);
        (response.status, response.json()["message"].as_str().map(str::to_owned))
    };
    assert_eq!(put(1_500_000), (200, None));
    // The server accepts requests of 1.5 MiB, the transport 0.5 MiB more.
    let refused = |status, text: &str| (status, Some(text.to_owned()));
    assert_eq!(put(1_600_000), refused(400, "etcdserver: request is too large"));
    // Names and lengths of the two fields take 9 bytes.
    let text = "grpc: received message larger than max (2097159 vs. 2097152)";
    assert_eq!(put(2_097_150), refused(429, text));
}

#[test]
fn a_flag_disables_the_gateway() {
    let member = Member::start(&server_binary(), &["--enable-grpc-gateway=false"]);
    let response = post(&member, "/v3/kv/put", r#"{"key":"Zm9v"}"#);
    assert_eq!((response.status, &*response.body), (404, "404 page not found\n"));
}

#[test]
fn a_star_allows_all_origins() {
    for server in servers() {
        let member = Member::start(&server, &["--cors=*"]);
        for request in [&["--request", "OPTIONS"][..], &["--data-binary", "{}"]] {
            let request = [request, &["--header", "Origin: http://page.example"]].concat();
            let response = curl(&member, "/v3/kv/range", &request);
            assert_eq!(response.header("access-control-allow-origin"), Some("*"));
        }
    }
}
