//! Access ends when the right to it ends: every change of a right, under every kind of open stream.

use std::io::{BufRead, Read};
use std::pin::Pin;

use prost::Message;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::kv_client::KvClient;
use retcd_api::etcdserverpb::lease_client::LeaseClient;
use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::watch_client::WatchClient;
use retcd_api::etcdserverpb::watch_request::RequestUnion;
use retcd_api::etcdserverpb::{self as pb, AuthenticateRequest};
use retcd_api::v3electionpb::LeaderRequest;
use retcd_api::v3electionpb::election_client::ElectionClient;
use retcd_client::{Client, Put, Subscription, Watch};
use retcd_testkit::fixture::{client, enable_auth, etcdctl};
use retcd_testkit::wait::{ensure, equal, in_time, until};
use retcd_testkit::{GrpcProxy, Member, TIMEOUT, Tool, binary, http, server_binary};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};

use super::gateway_http::WebSocket;

const SECRET: &str = "later-secret";
/// The same in base64.
const SECRET_IN_JSON: &str = "bGF0ZXItc2VjcmV0";
/// Far more than a client and its connection take without reading.
const LARGE_BYTES: usize = 16 << 20;
const WATCH_IN_JSON: &str = r#"{"create_request":{"key":"YXBwLw==","range_end":"YXBwMA=="}}"#;

/// Each change, after the roles that the user has before it. The first user has no login.
const CHANGES: [(&str, &[&str]); 10] = [
    ("", &["auth enable"]),
    ("app", &["role revoke-permission app app/ --prefix"]),
    ("app", &["role grant-permission app write app/ --prefix"]),
    ("app", &["user revoke-role me app"]),
    ("app", &["role delete app"]),
    ("app", &["user delete me"]),
    ("app", &["user delete me", "user add me:other", "user grant-role me app"]),
    ("root", &["user passwd me --interactive=false"]),
    ("root", &["user revoke-role me root"]),
    ("root", &["user delete me"]),
];

/// Reads the rest of a stream, which must end with an error.
type Rest = Pin<Box<dyn Future<Output = Vec<u8>>>>;

fn run(etcdctl: &Tool, line: &str) {
    let outcome = etcdctl.run_with_input(&line.split(' ').collect::<Vec<_>>(), b"other\n");
    assert_eq!(outcome.code, 0, "{line}: {}", String::from_utf8_lossy(&outcome.stderr));
}

async fn connect(endpoint: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{endpoint}")).unwrap();
    endpoint.initial_stream_window_size(1 << 16).connect().await.unwrap()
}

async fn log_in(endpoint: &str, name: &str, password: &str) -> String {
    let login = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    client(endpoint).authenticate(login).await.unwrap().token
}

fn call<T>(token: &str, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    if !token.is_empty() {
        request.metadata_mut().insert("token", token.parse().unwrap());
    }
    request
}

/// Waits for the first response.
async fn opened<T: Message + 'static>(
    response: Result<tonic::Response<tonic::Streaming<T>>, tonic::Status>,
) -> Rest {
    let mut stream = response.unwrap().into_inner();
    stream.message().await.unwrap().unwrap();
    Box::pin(async move {
        let mut received = Vec::new();
        while let Ok(message) = stream.message().await {
            received.extend(message.expect("the stream ends with an error").encode_to_vec());
        }
        received
    })
}

async fn watch(endpoint: &str, token: &str) -> Rest {
    let create = pb::WatchCreateRequest {
        key: "app/".into(),
        range_end: "app0".into(),
        ..Default::default()
    };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(create).chain(tokio_stream::pending());
    opened(WatchClient::new(connect(endpoint).await).watch(call(token, requests)).await).await
}

async fn observe(endpoint: &str, token: &str) -> Rest {
    let request = call(token, LeaderRequest { name: "app/election".into() });
    opened(ElectionClient::new(connect(endpoint).await).observe(request).await).await
}

async fn keep_alive(endpoint: &str, token: &str, id: i64) -> Rest {
    let (sender, requests) = tokio::sync::mpsc::channel(1);
    sender.send(pb::LeaseKeepAliveRequest { id }).await.unwrap();
    let requests = call(token, ReceiverStream::new(requests));
    let rest =
        opened(LeaseClient::new(connect(endpoint).await).lease_keep_alive(requests).await).await;
    Box::pin(async move {
        sender.send(pb::LeaseKeepAliveRequest { id }).await.unwrap();
        rest.await
    })
}

fn gateway_watch(endpoint: &str, token: &str) -> Rest {
    let headers =
        &if token.is_empty() { String::new() } else { format!("Authorization: {token}\r\n") };
    let request =
        http::Request { headers, body: WATCH_IN_JSON, ..http::Request::new("POST", "/v3/watch") };
    let (_, mut body) = request.open(endpoint).unwrap();
    body.read_line(&mut String::new()).unwrap();
    Box::pin(async move {
        let mut rest = String::new();
        body.read_to_string(&mut rest).unwrap();
        assert!(rest.contains(r#"{"error":{"code":14,"#), "{rest}");
        rest.into_bytes()
    })
}

fn websocket_watch(endpoint: &str, token: &str) -> Rest {
    let headers =
        if token.is_empty() { String::new() } else { format!("Cookie: token={token}\r\n") };
    let mut socket = WebSocket::open_with(endpoint, "/v3/watch", &headers);
    socket.send(1, WATCH_IN_JSON.as_bytes());
    assert_eq!(socket.next_json()["result"]["created"], true);
    Box::pin(async move {
        let next = socket.next_json();
        assert_eq!(next["error"]["code"], 14, "{next}");
        Vec::new()
    })
}

async fn subscribe(client: &Client) -> Subscription {
    let mut watch = client.watch(Watch::prefix("app/")).await;
    in_time(watch.created()).await.unwrap();
    watch
}

async fn client_watch(client: &Client) -> Rest {
    let mut watch = subscribe(client).await;
    Box::pin(async move {
        let mut received = Vec::new();
        while let Ok(response) = watch.next().await {
            received.extend(response.encode_to_vec());
        }
        received
    })
}

#[tokio::test]
async fn no_stream_outlives_its_right() {
    let member = Member::start(&server_binary(), &["--bcrypt-cost=4"]);
    let proxy = GrpcProxy::start(&binary("etcd"), &[member.endpoint()], &[]);
    let (direct, proxied) = (&member.endpoint(), &proxy.endpoint());
    let root = client(direct).with_credentials("root", "root");
    let root_at_proxy = client(proxied).with_credentials("root", "root");
    run(&etcdctl(direct), "user add root:root");
    let admin = etcdctl(direct).with_env("ETCDCTL_USER", "root:root");
    for number in 0..LARGE_BYTES >> 17 {
        root.put(Put::new(format!("app/large/{number}"), vec![0; 1 << 17])).await.unwrap();
    }
    let lease = root.grant_lease(3600).await.unwrap().id;
    let leader_key = format!("app/election/{:x}", lease.0);

    for (role, change) in CHANGES {
        root.put(Put::new(leader_key.clone(), "earlier").lease(lease)).await.unwrap();
        // Its upstream watch is the first one at the proxy.
        let mut control = subscribe(&root_at_proxy).await;
        let (mut me, mut token, mut proxy_token) = (client(direct), String::new(), String::new());
        if !role.is_empty() {
            admin.run(&["user", "delete", "me"]);
            admin.run(&["role", "add", "app"]);
            run(&admin, "role grant-permission app readwrite app/ --prefix");
            run(&admin, "user add me:mine");
            run(&admin, &format!("user grant-role me {role}"));
            me = me.with_credentials("me", "mine");
            (token, proxy_token) =
                (log_in(direct, "me", "mine").await, log_in(proxied, "me", "mine").await);
        }
        let all =
            pb::RangeRequest { key: "app/".into(), range_end: "app0".into(), ..Default::default() };
        let mut kv = KvClient::new(connect(direct).await).max_decoding_message_size(usize::MAX);
        let mut streams = vec![
            ("watch", watch(direct, &token).await),
            ("watch at the proxy", watch(proxied, &proxy_token).await),
            ("watch of the client library", client_watch(&me).await),
            ("watch at the gateway", gateway_watch(direct, &token)),
            ("watch over a WebSocket", websocket_watch(direct, &token)),
            ("observe", observe(direct, &token).await),
            ("observe at the proxy", observe(proxied, &proxy_token).await),
            ("range stream", opened(kv.range_stream(call(&token, all)).await).await),
        ];
        if !change[0].contains(" write ") {
            streams.push(("keep-alive", keep_alive(direct, &token, lease.0).await));
        }
        if role != "app" {
            let mut maintenance = MaintenanceClient::new(connect(direct).await);
            let snapshot = maintenance.snapshot(call(&token, pb::SnapshotRequest {})).await;
            streams.push(("snapshot", opened(snapshot).await));
        }

        for line in change {
            run(&admin, line);
        }
        root.put(Put::new(leader_key.clone(), SECRET).lease(lease)).await.unwrap();
        let event = in_time(control.next()).await.unwrap().events.remove(0);
        assert_eq!(event.kv.unwrap().value, SECRET, "root's watch continues after {change:?}");
        for (kind, rest) in streams {
            println!("{kind} after {change:?}");
            let rest = in_time(rest).await;
            let has = |text: &str| memchr::memmem::find(&rest, text.as_bytes()).is_some();
            assert!(!has(SECRET) && !has(SECRET_IN_JSON) && rest.len() < LARGE_BYTES / 2);
            assert!(kind != "keep-alive" || rest.is_empty());
        }
    }
}

#[tokio::test]
async fn an_idle_watch_ends_and_the_other_watches_of_its_client_continue() {
    let member = Member::start(&server_binary(), &["--bcrypt-cost=4"]);
    let (root, _) = enable_auth(&etcdctl(&member.endpoint()));
    run(&root, "role grant-permission ci read app/ --prefix");
    let ci = client(&member.endpoint()).with_credentials("ci", "ci-password");
    let (mut lost, mut kept) = (subscribe(&ci).await, ci.watch(Watch::key("ci/a")).await);
    in_time(kept.created()).await.unwrap();
    run(&root, "role revoke-permission ci app/ --prefix");
    retcd_testkit::fixture::assert_refused(in_time(lost.next()).await, &RpcError::PermissionDenied);
    run(&root, "put ci/a 1");
    assert_eq!(in_time(kept.next()).await.unwrap().events.len(), 1);
}

#[tokio::test]
async fn an_expired_token_and_changes_of_others_end_no_watch() {
    let member = Member::start(&server_binary(), &["--bcrypt-cost=4", "--auth-token-ttl=2"]);
    let endpoint = &member.endpoint();
    let (root, _) = enable_auth(&etcdctl(endpoint));
    run(&root, "role grant-permission ci read app/ --prefix");
    let token = log_in(endpoint, "ci", "ci-password").await;
    let with_token = client(endpoint).with_token(&token).unwrap();
    let mut watch = subscribe(&with_token).await;
    // Each use renews the token, so the polls must be further apart than its lifetime.
    until(TIMEOUT, async || {
        tokio::time::sleep(std::time::Duration::from_millis(2100)).await;
        ensure(
            with_token.range(retcd_client::Get::key("app/")).await.is_err(),
            "the token is valid",
        )
    })
    .await;
    for line in ["user add other:other", "role revoke-permission ci ci/ --prefix", "put app/a 1"] {
        run(&root, line);
    }
    assert_eq!(in_time(watch.next()).await.unwrap().events.len(), 1);
}

#[tokio::test]
async fn only_clients_with_the_same_login_share_a_watch_at_the_proxy() {
    let member = Member::start(&server_binary(), &["--bcrypt-cost=4"]);
    let proxy = GrpcProxy::start(&binary("etcd"), &[member.endpoint()], &[]);
    let (root, _) = enable_auth(&etcdctl(&member.endpoint()));
    run(&root, "role grant-permission ci read app/ --prefix");
    let mut watches = Vec::new();
    for name in ["ci", "root", "ci", "ci"] {
        let token = log_in(&proxy.endpoint(), name, &format!("{name}-password")).await;
        watches.push(watch(&proxy.endpoint(), &token).await);
    }
    let upstream = || http::metric(&member.endpoint(), "etcd_debugging_mvcc_watcher_total");
    until(TIMEOUT, async || equal(&upstream(), &2)).await;
}

#[tokio::test]
async fn a_waiting_lock_call_ends_with_its_right_and_leaves_the_queue() {
    let member = Member::start(&server_binary(), &["--bcrypt-cost=4"]);
    let (admin, _) = enable_auth(&etcdctl(&member.endpoint()));
    let [root, ci] = ["root", "ci"]
        .map(|name| client(&member.endpoint()).with_credentials(name, format!("{name}-password")));
    root.lock("ci/lock", 0).await.unwrap();
    let waiter = tokio::spawn(async move { ci.lock("ci/lock", 0).await });
    let queued = async || root.range(retcd_client::Get::prefix("ci/lock/")).await.unwrap().count;
    until(TIMEOUT, async || equal(&queued().await, &2)).await;
    run(&admin, "user revoke-role ci ci");
    assert!(in_time(waiter).await.unwrap().unwrap_err().to_string().contains("permission denied"));
    until(TIMEOUT, async || equal(&queued().await, &1)).await;
}
