//! TLS, certificates, and logins that have to be renewed.
//!
//! TLS is that of a proxy in front of a server, so it does not depend on the server.
//! Logins are tested against retcd and releases of etcd.

use std::path::Path;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, IsCa};
use retcd_api::authpb::Permission;
use retcd_api::authpb::permission::Type as PermissionType;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserGrantRoleRequest, AuthenticateRequest,
    AuthenticateResponse,
};
use retcd_api::retcdpb::{DecodeRequest, SearchRequest};
use retcd_client::prost::Message;
use retcd_client::{Client, Compact, Error, Get, Outcome, Put, Subscription, Tls, Watch};
use retcd_testkit::wait::until;
use retcd_testkit::{Authority, Member, Relay, http, server_binary};

use crate::client::fixture::{TIMEOUT, client, in_time, member, test_each_server, version};

/// A CA whose own certificate is valid for these hosts. All have the same name, so only the
/// signature distinguishes them.
fn authority_for(hosts: &[&str]) -> Authority {
    Authority::with(&|params| {
        let hosts: Vec<_> = hosts.iter().map(ToString::to_string).collect();
        *params = CertificateParams::new(hosts).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    })
}

/// Writes through `proxy`, and returns the error if that fails.
async fn attempt(proxy: &Relay, scheme: &str, tls: Option<Tls>) -> Result<(), String> {
    let mut builder = Client::builder([format!("{scheme}{}", proxy.endpoint())]);
    if let Some(tls) = tls {
        builder = builder.tls(tls);
    }
    let client = builder.timeout(TIMEOUT).build().unwrap();
    // Refused connections are tried again until the time is over, so the limit is short.
    let impatient = client.with_timeout(Duration::from_secs(3));
    let Err(mut last) = impatient.put(Put::new("k", "v")).await else {
        return Ok(());
    };
    if matches!(last, Error::DeadlineExceeded { last_attempt: None }) {
        // The machine is slow: once more, with a longer limit.
        match client.with_timeout(Duration::from_secs(30)).put(Put::new("k", "v")).await {
            Ok(_) => return Ok(()),
            Err(error) => last = error,
        }
    }
    match last {
        Error::DeadlineExceeded { last_attempt: Some(last) } => Err(last.to_string()),
        error => Err(error.to_string()),
    }
}

#[tokio::test]
async fn servers_need_a_certificate_of_a_trusted_authority() {
    let member = member(&server_binary());
    let authority = authority_for(&[]);
    authority.sign("server", &["127.0.0.1"]);
    let acceptor = authority.acceptor("server", &["h2"], false);
    let proxy = Relay::start_with(&member.endpoint(), Some(acceptor)).await;
    let trusting = || Tls::new().ca_pem(authority.pem("ca.crt"));
    attempt(&proxy, "https://", Some(trusting())).await.unwrap();
    attempt(&proxy, "", Some(trusting())).await.expect("without a scheme TLS is used, too");
    attempt(&proxy, "https://", Some(Tls::new().insecure_skip_verify())).await.unwrap();

    let other = Tls::new().ca_pem(authority_for(&[]).pem("ca.crt"));
    let unknown = attempt(&proxy, "https://", Some(other)).await.unwrap_err();
    assert!(unknown.contains("certificate signed by unknown authority"), "{unknown}");
    let unconfigured = attempt(&proxy, "https://", None).await.unwrap_err();
    assert!(unconfigured.contains("certificate signed by unknown authority"), "{unconfigured}");
    let misnamed = attempt(&proxy, "https://", Some(trusting().server_name("etcd.test"))).await;
    assert!(misnamed.as_ref().unwrap_err().contains("x509: certificate is "), "{misnamed:?}");
}

#[tokio::test]
async fn a_trusted_authority_may_be_the_server_itself() {
    let member = member(&server_binary());
    let authority = authority_for(&["127.0.0.1"]);
    let proxy =
        Relay::start_with(&member.endpoint(), Some(authority.acceptor("ca", &["h2"], false))).await;
    let trusting = || Tls::new().ca_pem(authority.pem("ca.crt"));
    attempt(&proxy, "https://", Some(trusting())).await.unwrap();
    let misnamed = attempt(&proxy, "https://", Some(trusting().server_name("etcd.test"))).await;
    assert!(misnamed.as_ref().unwrap_err().contains("x509: certificate is "), "{misnamed:?}");
    let other = Tls::new().ca_pem(authority_for(&["127.0.0.1"]).pem("ca.crt"));
    let unknown = attempt(&proxy, "https://", Some(other)).await.unwrap_err();
    assert!(unknown.contains("tls: failed to verify certificate"), "{unknown}");
}

#[tokio::test]
async fn names_may_differ_from_addresses() {
    let member = member(&server_binary());
    let authority = authority_for(&[]);
    authority.sign("server", &["etcd.test"]);
    let acceptor = authority.acceptor("server", &["h2"], false);
    let proxy = Relay::start_with(&member.endpoint(), Some(acceptor)).await;
    let tls = Tls::new().ca_pem(authority.pem("ca.crt")).server_name("etcd.test");
    attempt(&proxy, "https://", Some(tls)).await.unwrap();
}

#[tokio::test]
async fn client_certificates_are_sent_and_can_be_replaced() {
    let member = member(&server_binary());
    let authority = authority_for(&[]);
    authority.sign("server", &["127.0.0.1"]);
    let acceptor = authority.acceptor("server", &["h2"], true);
    let proxy = Relay::start_with(&member.endpoint(), Some(acceptor)).await;
    let trusting = || Tls::new().ca_pem(authority.pem("ca.crt"));
    attempt(&proxy, "https://", Some(trusting())).await.expect_err("a certificate is needed");
    authority.sign("me", &["me"]);
    let me = trusting().identity_pem(authority.pem("me.crt"), authority.pem("me.key"));
    attempt(&proxy, "https://", Some(me)).await.unwrap();

    // Files are read for each connection, so a certificate can be replaced.
    let dir = tempfile::TempDir::new().unwrap();
    authority_for(&[]).sign_into(dir.path(), "me", &["me"]);
    let tls = Tls::new()
        .ca_file(authority.path("ca.crt"))
        .identity_files(dir.path().join("me.crt"), dir.path().join("me.key"));
    let client = Client::builder([format!("https://{}", proxy.endpoint())]).tls(tls);
    let client = client.timeout(TIMEOUT).build().unwrap();
    let impatient = client.with_timeout(Duration::from_secs(2));
    impatient.put(Put::new("k", "v")).await.expect_err("signed by another authority");
    authority.sign_into(dir.path(), "me", &["me"]);
    until(TIMEOUT, async || client.put(Put::new("k", "v")).await).await;
}

#[test]
fn unreadable_certificates_fail_the_build() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let _guard = runtime.enter();
    let missing = Tls::new().ca_file("/nowhere/ca.crt");
    let error = Client::builder(["https://127.0.0.1:1"]).tls(missing).build().unwrap_err();
    assert!(matches!(error, Error::BadTls(_)), "{error:?}");
}

/// A member with authentication on: `root` may do everything, `me` may read and write keys below `mine/`.
async fn member_with_auth(server: &Path) -> Member {
    let member = member(server);
    let client = client(&member);
    for name in ["root", "me"] {
        let user =
            AuthUserAddRequest { name: name.into(), password: "pw".into(), ..Default::default() };
        client.user_add(user).await.unwrap();
        client.role_add(AuthRoleAddRequest { name: name.into() }).await.unwrap();
        let grant = AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
        client.user_grant_role(grant).await.unwrap();
    }
    let perm = Some(Permission {
        perm_type: PermissionType::Readwrite.into(),
        key: "mine/".into(),
        range_end: "mine0".into(),
    });
    let grant = AuthRoleGrantPermissionRequest { name: "me".into(), perm };
    client.role_grant_permission(grant).await.unwrap();
    client.auth_enable(AuthEnableRequest {}).await.unwrap();
    member
}

/// Makes the client replace its broken connections, by a request that is refused. A write on a dying connection would
/// not be sent again.
async fn settle(client: &Client) {
    let unknown = client.with_token("unknown").unwrap();
    unknown.range(Get::key("mine/k")).await.expect_err("the token is not valid");
}

test_each_server!(logins_are_repeated_when_the_server_has_lost_its_tokens);
async fn logins_are_repeated_when_the_server_has_lost_its_tokens(server: &Path) {
    let mut member = member_with_auth(server).await;
    let anonymous = client(&member);
    let refused = anonymous.put(Put::new("mine/k", "0")).await.unwrap_err();
    assert_eq!(refused.rpc(), Some(&RpcError::UserEmpty));

    let me = anonymous.with_credentials("me", "pw");
    me.put(Put::new("mine/k", "1")).await.unwrap();
    let denied = me.put(Put::new("k", "1")).await.unwrap_err();
    assert_eq!(denied.rpc(), Some(&RpcError::PermissionDenied));
    let refused = in_time("a refusal", me.watch(Watch::key("k")).await.created()).await;
    assert_eq!(refused, Err(denied));
    let mut changes = me.watch(Watch::prefix("mine/")).await;
    in_time("a watch", changes.created()).await.unwrap();
    // The lease must outlast the restart. The second renewal is due after a third of its time.
    let lease = me.grant_lease(Duration::from_secs(15)).await.unwrap().id;
    let mut renewals = me.lease_keep_alive(lease);
    assert!(in_time("a renewal", renewals.next()).await.unwrap().is_some());

    // Simple tokens live in the memory of the server, so all of them are invalid now.
    member.crash_and_restart();
    settle(&anonymous).await;
    me.put(Put::new("mine/k", "2")).await.expect("refused, logged in, sent again");
    let event = in_time("the watch continues", changes.next()).await.unwrap().events.remove(0);
    assert_eq!(event.kv.unwrap().value, "2");
    let kv = me.range(Get::key("mine/k")).await.unwrap().kvs.remove(0);
    assert_eq!(kv.version, 2, "each write was done once");
    assert!(in_time("renewals go on", renewals.next()).await.unwrap().is_some());

    // A change of passwords makes tokens old, too.
    let root = anonymous.with_credentials("root", "pw");
    let change = AuthUserChangePasswordRequest {
        name: "root".into(),
        password: "other".into(),
        ..Default::default()
    };
    root.user_change_password(change).await.unwrap();
    me.put(Put::new("mine/k", "3")).await.expect("with another token, if need be");
    let wrong = anonymous.with_credentials("me", "wrong");
    let refused = wrong.put(Put::new("mine/k", "4")).await.unwrap_err();
    assert_eq!(refused.rpc(), Some(&RpcError::AuthFailed));
    assert!(!refused.may_have_happened());
}

test_each_server!(a_thousand_refused_calls_cause_one_login_at_a_time);
async fn a_thousand_refused_calls_cause_one_login_at_a_time(server: &Path) {
    let mut member = member_with_auth(server).await;
    let me = client(&member).with_credentials("me", "pw");
    me.put(Put::new("mine/k", "0")).await.unwrap();
    // This revokes the token for certain: after a crash alone, replaying the log may restore it.
    let change = AuthUserChangePasswordRequest {
        name: "me".into(),
        password: "pw".into(),
        ..Default::default()
    };
    me.with_credentials("root", "pw").user_change_password(change).await.unwrap();
    member.crash_and_restart();
    settle(&me).await;
    let mut calls = tokio::task::JoinSet::new();
    for number in 0..1000 {
        let me = me.clone();
        calls.spawn(async move { me.put(Put::new(format!("mine/{number}"), "")).await });
    }
    for answer in in_time("all are answered", calls.join_all()).await {
        answer.unwrap();
    }
    let logins = "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Authenticate\",\
                  grpc_service=\"etcdserverpb.Auth\",grpc_type=\"unary\"}";
    assert_eq!(http::metric(&member.endpoint(), logins), 1, "logins since the restart");
}

test_each_server!(credentials_do_no_harm_without_authentication);
async fn credentials_do_no_harm_without_authentication(server: &Path) {
    let member = member(server);
    let me = client(&member).with_credentials("me", "pw");
    me.put(Put::new("k", "v")).await.expect("the login is not needed");
}

#[tokio::test]
async fn searches_need_permission_and_decoding_needs_a_user() {
    let member = member_with_auth(&retcd_testkit::binary("etcd")).await;
    let anonymous = client(&member);
    let me = anonymous.with_credentials("me", "pw");
    let mine = me.namespaced("mine/");
    for key in ["a-Key", "b-key", "other"] {
        mine.put(Put::new(key, "1")).await.unwrap();
    }
    let request = SearchRequest { text: "key".into(), limit: 1, ..Default::default() };
    let denied = me.inspection().search(request.clone()).await.unwrap_err();
    assert_eq!(denied.rpc(), Some(&RpcError::PermissionDenied));
    let first = mine.inspection().search(request.clone()).await.unwrap();
    let second = mine.inspection().search(SearchRequest { after: first.next, ..request }).await;
    assert_eq!([&first.keys[0].key, &second.unwrap().keys[0].key], ["a-Key", "b-key"]);

    let request =
        DecodeRequest { value: "[2]".into(), previous: "[1]".into(), ..Default::default() };
    let refused = anonymous.inspection().decode(request.clone()).await.unwrap_err();
    assert_eq!(refused.rpc(), Some(&RpcError::UserEmpty));
    assert_eq!(me.inspection().decode(request).await.unwrap().changes, ["~ [0]: 1 → 2"]);
}

/// A watch on a key below `mine/` that the server has created.
async fn created_watch(client: &Client) -> Subscription {
    let mut watch = client.watch(Watch::key("mine/k")).await;
    in_time("a watch", watch.created()).await.unwrap();
    watch
}

async fn change_password(client: &Client, password: &str) {
    let (name, password) = ("me".into(), password.into());
    let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    client.with_credentials("root", "pw").user_change_password(change).await.unwrap();
}

test_each_server!(a_new_watch_starts_after_the_token_of_its_stream_has_become_invalid);
async fn a_new_watch_starts_after_the_token_of_its_stream_has_become_invalid(server: &Path) {
    let member = member_with_auth(server).await;
    let me = client(&member).with_credentials("me", "pw");
    let first = created_watch(&me).await;
    me.put(Put::new("mine/other", "")).await.unwrap();
    let newest = me.put(Put::new("mine/other", "")).await.unwrap().header.unwrap().revision;
    change_password(&me, "pw").await;
    if version(server).starts_with("3.4.") {
        // Without progress, the first watch could not resume on another stream after this.
        me.with_credentials("root", "pw").compact(Compact::at(newest)).await.unwrap();
    }
    let watches = [first, created_watch(&me).await];
    let denied = in_time("a refusal", me.watch(Watch::key("k")).await.created()).await;
    assert_eq!(denied, Err(Error::Rpc(RpcError::PermissionDenied)));
    me.put(Put::new("mine/k", "")).await.unwrap();
    for mut watch in watches {
        in_time("an event", watch.next()).await.unwrap();
    }
}

test_each_server!(the_refusal_of_a_dropped_watch_ends_no_other_watch);
async fn the_refusal_of_a_dropped_watch_ends_no_other_watch(server: &Path) {
    let member = member_with_auth(server).await;
    let me = client(&member).with_credentials("me", "pw");
    let _open = created_watch(&me).await;
    drop(me.watch(Watch::key("forbidden")).await);
    drop(me.watch(Watch::range("mine/z", "mine/a")).await);
    created_watch(&me).await;
}

test_each_server!(passwords_and_tokens_can_be_replaced);
async fn passwords_and_tokens_can_be_replaced(server: &Path) {
    let member = member_with_auth(server).await;
    let me = client(&member).with_credentials("me", "pw");
    let clone = me.clone();
    // A watch continues if its client has the new password when the old one ends.
    let prepared = client(&member).with_credentials("me", "pw");
    let mut watch = created_watch(&prepared).await;
    prepared.set_credentials("me", "new");
    clone.put(Put::new("mine/k", "")).await.unwrap();
    in_time("an event", watch.next()).await.unwrap();
    change_password(&me, "new").await;
    let refused = clone.put(Put::new("mine/k", "")).await.unwrap_err();
    assert_eq!(refused.rpc(), Some(&RpcError::AuthFailed));
    me.set_credentials("me", "new");
    clone.put(Put::new("mine/k", "")).await.unwrap();
    in_time("an event", watch.next()).await.unwrap();

    let login = AuthenticateRequest { name: "root".into(), password: "pw".into() };
    let login =
        me.call_encoded("/etcdserverpb.Auth/Authenticate", &login.encode_to_vec(), true).await;
    me.set_token(&AuthenticateResponse::decode(login.unwrap()).unwrap().token).unwrap();
    me.set_token("\n").unwrap_err();
    clone.put(Put::new("k", "")).await.unwrap();
    in_time("root's watch", clone.watch(Watch::key("k")).await.created()).await.unwrap();
}

#[tokio::test]
async fn tls_settings_can_be_replaced() {
    let member = member(&server_binary());
    let (authority, other) = (authority_for(&[]), authority_for(&[]));
    authority.sign("server", &["127.0.0.1"]);
    let acceptor = authority.acceptor("server", &["h2"], true);
    let proxy = Relay::start_with(&member.endpoint(), Some(acceptor)).await;
    let signed_by = |issuer: &Authority| {
        issuer.sign("me", &["me"]);
        let tls = Tls::new().ca_pem(authority.pem("ca.crt"));
        tls.identity_pem(issuer.pem("me.crt"), issuer.pem("me.key"))
    };
    let client = Client::builder([proxy.endpoint()]).tls(signed_by(&authority)).timeout(TIMEOUT);
    let client = client.build().unwrap();
    let mut watch = created_watch(&client).await;
    client.set_tls(Tls::new().ca_pem("no certificate")).unwrap_err();
    client.status().await.unwrap();

    client.set_tls(signed_by(&other)).unwrap();
    let impatient = client.with_reach_timeout(Duration::ZERO);
    let refused = impatient.put(Put::new("mine/k", "")).await.unwrap_err();
    assert_eq!(refused.outcome(), Outcome::Unsent, "{refused}");
    client.set_tls(signed_by(&authority)).unwrap();
    client.put(Put::new("mine/k", "")).await.unwrap();
    in_time("an event", watch.next()).await.unwrap();

    // The certificate may name the user, so a new watch must not use the old stream.
    client.set_tls(signed_by(&authority)).unwrap();
    let connections = proxy.connections();
    created_watch(&client).await;
    assert!(proxy.connections() > connections);
}
