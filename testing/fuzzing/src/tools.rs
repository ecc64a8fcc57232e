//! Input of the tools: requests to the console's proxy, etcdctl's input and files, and a host's settings.

use std::cell::Cell;
use std::io::Cursor;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, HOST, ORIGIN};
use http::{Method, Request, Response, StatusCode};
use retcd_etcdctl::fuzzing::{self as etcdctl, DetachedConsole};
use retcd_http_server::http1;
use retcd_key_file::{Encoder, Header};
use retcd_preflight::Deployment;
use retcd_startup::mounts;
use retcd_tokens::auth_file::AuthFile;
use tokio::io::AsyncReadExt as _;
use tokio_util::sync::CancellationToken;

use crate::{run_paused, scratch_file};

/// A browser's connection to `etcdctl console`. `Authorization: session` stands for the secret.
pub(crate) fn console(input: &[u8]) -> bool {
    run_paused(Box::pin(async {
        let (console, is_accepted) = (DetachedConsole::start(), Cell::new(false));
        let service = |request| async {
            if checked_answer(&console, request).await == StatusCode::OK {
                is_accepted.set(true);
            }
            Response::new(String::new())
        };
        // The end of the connection would cancel a call that waits.
        let (_browser, silence) = tokio::io::duplex(1);
        let io = tokio::io::join(Cursor::new(input.to_vec()).chain(silence), tokio::io::sink());
        let stop = CancellationToken::new();
        let served = http1::serve(io, Bytes::new(), service, &stop);
        let _ = tokio::time::timeout(Duration::from_secs(10), served).await;
        is_accepted.get()
    }))
}

async fn checked_answer<B>(console: &DetachedConsole, mut request: Request<B>) -> StatusCode
where
    B: http_body::Body<Data = Bytes> + Unpin + Send + 'static,
{
    let headers = request.headers_mut();
    let has_session = headers.get(AUTHORIZATION).is_some_and(|value| value == "session");
    if has_session {
        headers.insert(AUTHORIZATION, console.session_secret().parse().expect("it is hexadecimal"));
    }
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let with_colon = format!("{}:", host.to_lowercase());
    let is_local =
        ["localhost:", "127.0.0.1:", "[::1]:"].iter().any(|name| with_colon.starts_with(name))
            && headers.get(ORIGIN).is_none_or(|origin| *origin == format!("http://{host}"));
    let path = request.uri().path();
    let is_call = request.method() == Method::POST || path.starts_with("/v3");
    let is_write = ["/kv/put", "/kv/txn", "/kv/deleterange"].iter().any(|it| path.ends_with(it));
    let may_be_proxied = request.headers().contains_key("sec-fetch-site");
    let status = console.answer(request).await;
    if !is_local && !may_be_proxied {
        assert_eq!(status, StatusCode::FORBIDDEN);
    } else if is_call && !has_session {
        assert!(matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN), "{status}");
    } else if is_write {
        // A call that is passed on finds no member.
        assert_ne!(status, StatusCode::SERVICE_UNAVAILABLE, "the console is read-only");
    }
    status
}

pub(crate) fn console_examples() -> Vec<Vec<u8>> {
    let post = |path: &str, body: &str| {
        format!(
            "POST {path} HTTP/1.1\r\nHost: localhost:1\r\nOrigin: http://localhost:1\r\n\
             Authorization: session\r\nGrpc-Metadata-Console-Member: 1\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        )
    };
    let page = "GET /console/ HTTP/1.1\r\nHost: [::1]\r\nAccept-Encoding: gzip\r\nIf-None-Match: \"a\"\r\n\r\n";
    let calls = [
        page.to_owned(),
        post("/v3/inspection/decode", "{}"),
        post("/v3/kv/range", r#"{"key":"aw=="}"#),
        post("/v3/kv/txn", "{}"),
        post("/v3/watch", "{}"),
    ];
    let others = [page.to_owned(), post("/console/overview", "{}"), post("/console/session", "")];
    vec![calls.concat().into(), others.concat().into()]
}

/// Command lines, transactions and interactive watches.
pub(crate) fn input(input: &[u8]) -> bool {
    etcdctl::input(input)
}

pub(crate) fn input_examples() -> Vec<Vec<u8>> {
    let texts = [
        "mod(\"k\\x00\") > \"0\"\nlease(\"k\") = \"1f\"\n\nput k 'a b' --lease=1\nget k --prefix\n\ndel a\n\n",
        "--endpoints=a,b -wjson get k --limit 0x10 --command-timeout=1.5s 1.5GiB",
        "--rev 3 --prefix \"k\" -- é\x1b[1;5D\x17\x1b[A\x1b[3~",
    ];
    texts.map(Vec::from).to_vec()
}

/// The files of `etcdctl kv import`.
pub(crate) fn key_file(input: &[u8]) -> bool {
    let read = |input: &[u8]| {
        let mut records = Vec::new();
        let origin = retcd_key_file::read(input, &mut |record, _| {
            records.push(record);
            Ok(())
        });
        origin.map(|_| records).inspect_err(|it| assert!(!it.reason.contains(char::is_control)))
    };
    let Ok(records) = read(input) else { return false };
    let mut encoder = Encoder::new(&Header { prefix: "".into(), cluster: None, revision: 1 });
    for record in &records {
        encoder.push(record);
    }
    assert_eq!(read(encoder.finish().as_bytes()), Ok(records));
    true
}

pub(crate) fn key_file_examples() -> Vec<Vec<u8>> {
    let export = r#"{"prefix":"a","cluster":"1f","revision":2}
{"key":"a\u00e9","value":"🦀","lease":"-2b","ttl":9}
{"key_base64":"Yf8=","value_base64":"AA=="}
{"count":2}"#;
    let response =
        r#"[{"header":{"cluster_id":7},"kvs":[{"key":"YQ==","value":"MQ==","lease":3}]}]"#;
    let utf16 = ["\u{feff}", export].concat().encode_utf16().flat_map(u16::to_le_bytes).collect();
    vec![export.into(), response.into(), utf16]
}

/// Pod manifests, auth files, cgroup and mount files, AWS profiles and proxy variables.
pub(crate) fn host_files(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let lines: Vec<_> = text.splitn(4, '\n').collect();
    let is_cgroup = matches!(lines[..], [groups, mounts, limit, ..] if retcd_config::fuzz_cgroup(groups, mounts, limit).is_some());
    text.lines().for_each(retcd_client::fuzz_addresses);
    assert!(mounts::mount_points(&text).iter().all(|point| point.is_absolute()));
    mounts::mount_point_of_unit(&text);
    retcd_backup::fuzzing::text(&text);
    let (_dir, path) = scratch_file(input);
    // Without these characters, a password file is in the scratch directory.
    let is_auth_file = !text.contains(['/', '\\']) && AuthFile::read(&path).is_ok();
    Deployment::of_manifest(&path).is_ok() || is_auth_file || is_cgroup
}

pub(crate) fn host_file_examples() -> Vec<Vec<u8>> {
    let manifest = "kind: Pod
spec:
  containers:
  - name: etcd
    command: [etcd, '--name=$(B)$$']
    env: [{name: A, value: a}, {name: B, value: $(A)$(A)}]
    resources: {limits: {memory: 1.5Gi}}
    volumeMounts: [{name: d, mountPath: /d, subPathExpr: $(A)}]
  volumes: [{name: d, hostPath: {path: /h}}]
";
    let auth = r#"{"enabled":false,"users":[{"name":"u","roles":["r"]}],
        "roles":[{"name":"r","permissions":[{"type":"read","key":"k","prefix":true}]}]}"#;
    let lines = "0::/a/b\n1 2 0:3 /a /c rw - cgroup2 cgroup2 rw\n1024\n\
        http://u%41:p@[::1]:1/\n*.example.com:2379,192.0.2.0/24,2001:db8::/32\nunixs://a\n\
        [default]\nregion = a # b\nUUID=1 /a\\040b xfs\nWhere = /a\n";
    [manifest, auth, lines].map(Vec::from).to_vec()
}
