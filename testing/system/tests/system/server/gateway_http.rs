//! HTTP besides the calls of the JSON gateway: WebSocket, separate listeners, allowed hosts and origins, the `OpenAPI`
//! document, metrics, variables and profiles.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use retcd_testkit::http::{Request, Response, curl, metric};
use retcd_testkit::wait::{ensure, until_blocking};
use retcd_testkit::{CLUSTER_TIMEOUT, Member, Port, Server, TIMEOUT, server_binary, skip_without};
use serde_json::{Value, json};

#[track_caller]
fn get(url: &str) -> Response {
    curl(url, &[]).unwrap()
}

#[track_caller]
fn post(url: &str, body: &str) -> Response {
    curl(url, &["--data-binary", body]).unwrap()
}

fn base(member: &Member) -> String {
    format!("http://{}", member.endpoint())
}

/// A minimal WebSocket client: its messages are short, and it does not respond to pings.
pub(super) struct WebSocket(TcpStream);

impl WebSocket {
    fn open(endpoint: &str, path: &str) -> Self {
        Self::open_with(endpoint, path, "")
    }

    pub(super) fn open_with(endpoint: &str, path: &str, headers: &str) -> Self {
        let mut stream = TcpStream::connect(endpoint).expect("the member listens");
        stream.set_read_timeout(Some(CLUSTER_TIMEOUT)).expect("a time limit can be set");
        write!(
            stream,
            "GET {path} HTTP/1.1\r\nHost: {endpoint}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
             {headers}Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
        )
        .expect("the member reads");
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte).expect("the member responds");
            head.push(byte[0]);
        }
        let head = String::from_utf8(head).expect("a head is text");
        assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
        assert!(head.contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="), "{head}");
        WebSocket(stream)
    }

    /// Sends a frame with a mask of zeros, which leaves the bytes as they are.
    pub(super) fn send(&mut self, opcode: u8, payload: &[u8]) {
        let length = u8::try_from(payload.len()).ok().filter(|length| *length < 126);
        let head = [0x80 | opcode, 0x80 | length.expect("a short message"), 0, 0, 0, 0];
        self.0.write_all(&[&head, payload].concat()).expect("the member reads");
    }

    /// The opcode and the payload of the next frame.
    fn next(&mut self) -> (u8, Vec<u8>) {
        let mut head = [0; 2];
        self.0.read_exact(&mut head).expect("the member sends a frame");
        let length = match head[1] {
            126 => {
                let mut length = [0; 2];
                self.0.read_exact(&mut length).expect("a length");
                usize::from(u16::from_be_bytes(length))
            }
            length => usize::from(length),
        };
        let mut payload = vec![0; length];
        self.0.read_exact(&mut payload).expect("a payload");
        (head[0] & 0x0f, payload)
    }

    #[track_caller]
    pub(super) fn next_json(&mut self) -> Value {
        let (opcode, payload) = self.next();
        assert_eq!(opcode, 1, "{}", String::from_utf8_lossy(&payload));
        serde_json::from_slice(&payload).expect("a message is JSON")
    }
}

const TEXT: u8 = 1;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

#[test]
fn watches_can_be_added_over_websocket() {
    let member = Member::start(&server_binary(), &[]);
    let mut socket = WebSocket::open(&member.endpoint(), "/v3/watch");
    socket.send(TEXT, br#"{"create_request":{"key":"Zm9v","watch_id":"1"}}"#);
    assert_eq!(socket.next_json()["result"]["created"], json!(true));
    socket.send(TEXT, br#"{"create_request":{"key":"YmFy","watch_id":"2"}}"#);
    assert_eq!(socket.next_json()["result"]["watch_id"], "2");
    for (key, id) in [("YmFy", "2"), ("Zm9v", "1")] {
        let put = json!({"key": key, "value": "dg=="}).to_string();
        assert_eq!(post(&format!("{}/v3/kv/put", base(&member)), &put).status, 200);
        let result = &socket.next_json()["result"];
        assert_eq!(
            (&result["watch_id"], &result["events"][0]["kv"]["key"]),
            (&json!(id), &json!(key))
        );
    }
    socket.send(PING, b"still there?");
    assert_eq!(socket.next(), (PONG, b"still there?".to_vec()));
    socket.send(TEXT, b"nonsense");
    assert_eq!(socket.next_json()["error"]["code"], 3);
    assert_eq!(socket.next(), (CLOSE, 1000_u16.to_be_bytes().to_vec()));
}

#[test]
fn a_watch_over_websocket_ends_with_its_client_or_the_member() {
    let mut member = Member::start(&server_binary(), &[]);
    let watchers = || metric(&member.endpoint(), "etcd_debugging_mvcc_watcher_total");
    let open = || {
        let mut socket = WebSocket::open(&member.endpoint(), "/v3/watch");
        socket.send(TEXT, br#"{"create_request":{"key":"Zm9v"}}"#);
        socket.next_json();
        socket
    };
    let socket = open();
    assert_eq!(watchers(), 1);
    drop(socket);
    until_blocking(CLUSTER_TIMEOUT, || ensure(watchers() == 0, "the watch outlives its client"));
    let mut socket = open();
    member.process().terminate();
    assert_eq!(socket.next_json()["error"]["code"], 14);
    assert_eq!(socket.next().0, CLOSE);
    assert!(!member.process().wait(TIMEOUT).success(), "SIGTERM ends it");
}

#[test]
fn a_unary_call_over_websocket_has_one_response() {
    let member = Member::start(&server_binary(), &[]);
    let mut socket = WebSocket::open(&member.endpoint(), "/v3/kv/put");
    socket.send(TEXT, br#"{"key":"Zm9v","value":"YmFy"}"#);
    assert_eq!(socket.next_json()["header"]["revision"], "2");
    assert_eq!(socket.next().0, CLOSE);
    let mut socket = WebSocket::open(&member.endpoint(), "/v3/nothing");
    assert_eq!(socket.next_json()["message"], "Not Found");
}

#[test]
fn http_can_have_a_separate_listener() {
    let port = Port::reserve();
    let http = port.url();
    let member = Member::start(&server_binary(), &["--listen-client-http-urls", &http]);
    assert_eq!(get(&format!("{http}/health")).body, r#"{"health":"true","reason":""}"#);
    assert_eq!(post(&format!("{http}/v3/kv/put"), r#"{"key":"Zm9v"}"#).status, 200);
    // The client URL now serves only gRPC: it closes HTTP/1.1 connections, and refuses other HTTP/2 requests.
    assert!(curl(&format!("{}/health", base(&member)), &["--http1.1"]).is_err());
    let grpc = |content_type: &str, url: &str| {
        let header = format!("Content-Type: {content_type}");
        let args = ["--http2-prior-knowledge", "--header", &header, "--request", "POST"];
        let path = format!("{url}/etcdserverpb.Maintenance/Nope");
        curl(&path, &args).expect("there is a response")
    };
    assert_eq!(grpc("application/json", &base(&member)).status, 415);
    let response = grpc("application/grpc", &base(&member));
    assert_eq!((response.status, response.header("grpc-status")), (200, Some("12")));
    // The HTTP listener does not serve gRPC.
    assert_eq!(grpc("application/grpc", &http).status, 404);
}

#[test]
fn only_listed_hosts_and_origins_are_allowed() {
    let args = ["--host-whitelist", "127.0.0.1,example.com", "--cors", "http://page.example"];
    let member = Member::start(&server_binary(), &args);
    let put = format!("{}/v3/kv/put", base(&member));
    let put_with = |header: &str| {
        let args = ["--header", header, "--data-binary", r#"{"key":"Zm9v"}"#];
        curl(&put, &args).expect("there is a response")
    };
    assert_eq!(put_with("Host: example.com:1234").status, 200);
    let refused = put_with("Host: evil.example");
    assert_eq!(refused.status, 421);
    assert!(refused.body.contains("CVE-2018-5702"), "{}", refused.body);
    let allowed = "access-control-allow-origin";
    assert_eq!(
        put_with("Origin: http://page.example").header(allowed),
        Some("http://page.example")
    );
    let other = put_with("Origin: http://other.example");
    assert_eq!((other.status, other.header(allowed)), (403, None));
}

#[test]
fn pages_of_other_origins_are_refused_on_every_port() {
    let (server, metrics) = (Server::new("m"), Port::reserve());
    let [client, peer, metrics_endpoint] =
        [&server.client, &server.peer, &metrics].map(Port::address);
    let flags = [
        format!("--listen-metrics-urls=http://{metrics_endpoint}"),
        "--advertise-client-urls=http://member.example:1".to_owned(),
    ];
    let _member = Member::start_as(server, &server_binary(), &[&flags[0], &flags[1]]);
    let status = |endpoint: &str, method, path, headers: &str| {
        let request = Request { headers, body: r#"{"key":"Zm9v"}"#, ..Request::new(method, path) };
        let response = request.send(endpoint).unwrap();
        assert_eq!(response.header("access-control-allow-origin"), None);
        response.status
    };
    let page = |host: &str| format!("Host: {host}\r\nOrigin: http://{host}\r\n");
    for own in ["", &page(&client), &page("localhost:1"), &page("member.example:1")] {
        assert_eq!(status(&client, "POST", "/v3/kv/put", own), 200, "{own}");
    }
    for other in ["Origin: http://site.example\r\n", "Origin: null\r\n", &page("site.example:1")] {
        for (endpoint, method, path) in [
            (&client, "POST", "/v3/kv/put"),
            (&client, "OPTIONS", "/v3/kv/put"),
            (&client, "GET", "/v3/watch"),
            (&metrics_endpoint, "GET", "/metrics"),
            (&peer, "POST", "/raft"),
        ] {
            assert_eq!(status(endpoint, method, path, other), 403, "{path}, {other}");
        }
    }
    assert_eq!(status(&peer, "GET", "/raft/stream/message/1", "Accept-Language: en\r\n"), 403);
    let over_http2 = ["--http2-prior-knowledge", "--header", "Origin: null", "--data-binary", "{}"];
    assert_eq!(curl(&format!("http://{client}/v3/kv/range"), &over_http2).unwrap().status, 403);
}

#[test]
fn every_route_of_the_openapi_document_exists_and_refuses_bad_requests() {
    let member = Member::start(&server_binary(), &[]);
    let document = get(&format!("{}/openapi.json", base(&member))).json();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/openapi.json");
    let expected = std::fs::read_to_string(path).expect("the document is in docs");
    let expected: Value = serde_json::from_str(&expected).expect("the document is JSON");
    assert!(document == expected, "the member serves another document than docs/openapi.json");
    let paths = document["paths"].as_object().expect("paths by name");
    assert!(paths.len() > 40);
    let mut fields_refused = 0;
    for path in paths.keys() {
        let url = format!("{}{path}", base(&member));
        for body in [r#"{"key":"#, "nonsense", "[]", "{,}"] {
            let response = post(&url, body);
            let refusal = response.json();
            assert_eq!((response.status, &refusal["code"]), (400, &json!(3)), "{path} {body}");
            assert_eq!(refusal["error"], refusal["message"], "{path} {body}");
            assert_eq!(response.header("content-type"), Some("application/json"), "{path}");
        }
        for (field, body) in wrong_fields(&document, path) {
            let response = post(&url, &body);
            let context = format!("{path} {field}: {}", response.body);
            assert_eq!((response.status, &response.json()["code"]), (400, &json!(3)), "{context}");
            fields_refused += 1;
        }
        send_half_a_request(&member, path);
        let response = get(&url);
        assert_eq!((response.status, &response.json()["code"]), (501, &json!(12)), "{path}");
        assert_eq!(post(&format!("{url}/x"), "{}").status, 404, "{path}");
    }
    assert!(fields_refused > 60, "only {fields_refused} fields were tested");
    // None of these requests had an effect.
    let list =
        post(&format!("{}/v3/kv/range", base(&member)), r#"{"key":"AA==","range_end":"AA=="}"#);
    assert_eq!((list.status, &list.json()["header"]["revision"]), (200, &json!("1")));
}

/// For each field of a route's request, a body in which its value has the wrong type.
fn wrong_fields(document: &Value, path: &str) -> Vec<(String, String)> {
    let content = &document["paths"][path]["post"]["requestBody"]["content"];
    let schema = content["application/json"]["schema"]["$ref"].as_str().expect("a schema by name");
    let schema = document.pointer(&schema[1..]).expect("the schema exists");
    let fields = schema["properties"].as_object().into_iter().flatten();
    let wrong = fields.filter_map(|(name, field)| {
        let value = match (field["type"].as_str()?, field["format"].as_str()) {
            ("string", Some("byte")) => json!("no base64!"),
            ("string" | "integer", Some("int64" | "uint64")) | ("integer", _) => json!("seven"),
            ("boolean", _) => json!("true"),
            ("array", _) => json!({}),
            ("string", None) if field.get("enum").is_none() => json!(7),
            _ => return None,
        };
        Some((name.clone(), json!({ name.as_str(): value }).to_string()))
    });
    wrong.collect()
}

/// Closes the connection in the middle of a request body. There must be no response with success.
fn send_half_a_request(member: &Member, path: &str) {
    let mut stream = TcpStream::connect(member.endpoint()).expect("the member listens");
    stream.set_read_timeout(Some(CLUSTER_TIMEOUT)).expect("a time limit can be set");
    write!(stream, "POST {path} HTTP/1.1\r\nHost: m\r\nContent-Length: 99\r\n\r\n{{\"key\":\"")
        .expect("the member reads");
    stream.shutdown(std::net::Shutdown::Write).expect("it is open");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("the member closes the connection");
    assert!(!response.starts_with("HTTP/1.1 200"), "{path}: {response}");
}

#[test]
fn variables_and_profiles_can_be_read() {
    let member = Member::start(&server_binary(), &["--enable-pprof"]);
    let vars = get(&format!("{}/debug/vars", base(&member))).json();
    assert_eq!(vars["raft.status"]["raftState"], "StateLeader");
    let profiles = format!("{}/debug/pprof", base(&member));
    assert!(get(&format!("{profiles}/cmdline")).body.contains("--enable-pprof"));
    let refused = get(&format!("{profiles}/profile?seconds=1"));
    assert!(refused.status == 501 && refused.body.contains("--features profiles"), "{refused:?}");
    assert_eq!(get(&format!("{profiles}/heap")).status, 501);
    let plain = Member::start(&server_binary(), &[]);
    assert_eq!(get(&format!("{}/debug/pprof/", base(&plain))).status, 404);
}

#[test]
fn promtool_reports_only_names_of_etcds_metrics() {
    let promtool = std::env::var("PROMTOOL").unwrap_or_else(|_| "promtool".to_owned());
    if Command::new(&promtool).arg("--version").output().is_err() {
        skip_without("promtool of Debian's package prometheus, or PROMTOOL, which names one");
        return;
    }
    let member = Member::start(&server_binary(), &["--metrics=extensive"]);
    for body in [r#"{"key":"Zm9v"}"#, r#"{"key":"Zm9v","lease":"9"}"#] {
        post(&format!("{}/v3/kv/put", base(&member)), body);
    }
    let metrics = get(&format!("{}/metrics", base(&member))).body;
    let mut check = Command::new(&promtool);
    let mut check = retcd_testkit::Process::spawn(check.args(["check", "metrics"]));
    check.send_all(metrics.as_bytes());
    check.wait(CLUSTER_TIMEOUT);
    let remarks = [check.stdout(), check.stderr()].concat();
    let remarks = String::from_utf8(remarks).expect("remarks are text");
    // These names must stay as in etcd: gauges and histograms that end in `_total`, counters that do not, milliseconds.
    let expected = [
        "non-counter metrics should not have \"_total\" suffix",
        "counter metrics should have \"_total\" suffix",
        "use base unit \"seconds\" instead of \"milliseconds\"",
    ];
    for remark in remarks.lines() {
        let (name, text) = remark.split_once(' ').unwrap_or((remark, ""));
        assert!(name.starts_with("etcd_") && expected.contains(&text), "{remark}");
    }
    assert!(remarks.contains("etcd_debugging_mvcc_keys_total"), "promtool has read the metrics");
}
