//! Service discovery against real servers. The services are servers of etcd, too, which answer with their cluster id.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use retcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use retcd_api::etcdserverpb::{CompactionRequest, SnapshotRequest, StatusRequest};
use retcd_client::naming::{
    Endpoint, Endpoints, Error, Policy, Resolver, ServiceChannel, Update, resolve, resolve_with,
};
use retcd_client::{Client, Put, Tls};
use retcd_testkit::{Authority, Member, Port, Relay, RelayMode, server_binary};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::transport::{Certificate, Channel, ClientTlsConfig};

use crate::client::fixture::{
    TIMEOUT, client, client_of, in_time, member, test_each_server, until_count,
};

fn added(key: &str, addr: &str, lease: i64) -> Update {
    Update::Add { key: key.to_owned(), endpoint: Endpoint::new(addr), lease }
}

fn deleted(key: &str) -> Update {
    Update::Delete { key: key.to_owned() }
}

async fn put(client: &Client, key: &'static str, value: &'static str) {
    client.put(Put::new(key, value)).await.unwrap();
}

/// Waits until the channel knows `count` endpoints.
async fn until_known(known: &mut watch::Receiver<BTreeMap<String, Endpoint>>, count: usize) {
    let waiting = known.wait_for(|known| known.len() == count);
    timeout(TIMEOUT, waiting).await.expect("the endpoints must come or go").unwrap();
}

/// Calls until all of `expected` have answered. Every call must succeed.
async fn until_answered(channel: ServiceChannel, expected: &BTreeSet<u64>) {
    let mut stub = MaintenanceClient::new(channel);
    let mut answered = BTreeSet::new();
    let calling = async {
        while &answered != expected {
            let status = stub.status(StatusRequest {}).await.unwrap().into_inner();
            let id = status.header.unwrap().cluster_id;
            assert!(expected.contains(&id), "{id:x} is not among the endpoints");
            answered.insert(id);
        }
    };
    timeout(TIMEOUT, calling).await.expect("all endpoints get their share");
}

async fn cluster_id(member: &Member) -> u64 {
    client(member).status().await.unwrap().header.unwrap().cluster_id
}

test_each_server!(endpoints_are_listed_and_followed);
async fn endpoints_are_listed_and_followed(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let service = Endpoints::new(&client, "s").unwrap();
    service.add("s/a", Endpoint::new("1:1"), 0).await.unwrap();
    let mut watch = service.watch().await.unwrap();
    let lease = client.grant_lease(Duration::from_secs(60)).await.unwrap().id.0;
    let zone = Endpoint { addr: "2:2".to_owned(), metadata: json!({"zone": "b", "weight": 3}) };
    let update =
        vec![Update::Add { key: "s/b".to_owned(), endpoint: zone.clone(), lease }, deleted("s/a")];
    service.update(update.clone()).await.unwrap();
    let mut next = async || timeout(TIMEOUT, watch.next()).await.expect("a change").unwrap();
    assert_eq!(next().await, [added("s/a", "1:1", 0)], "what was there comes first");
    assert_eq!(next().await, update, "changes of one transaction stay together");

    // Written by hand, a value that is no endpoint, and a service whose name begins with that of this one.
    put(&client, "s/c", r#"{"Addr":"3:3"}"#).await;
    put(&client, "s/d", "not JSON").await;
    put(&client, "s2/e", r#"{"Addr":"5:5"}"#).await;
    let listed = service.list().await.unwrap();
    let expected = [("s/b".to_owned(), zone), ("s/c".to_owned(), Endpoint::new("3:3"))];
    assert_eq!(listed, BTreeMap::from(expected));

    client.lease_revoke(lease).await.unwrap();
    // These may come in one answer or in two.
    let mut later = next().await;
    while later.len() < 2 {
        later.extend(next().await);
    }
    assert_eq!(later, [added("s/c", "3:3", 0), deleted("s/b")]);
}

test_each_server!(foreign_keys_are_refused);
async fn foreign_keys_are_refused(server: &Path) {
    let member = member(server);
    let client = client(&member);
    assert_eq!(Endpoints::new(&client, "").unwrap_err(), Error::InvalidTarget);
    let service = Endpoints::new(&client, "s").unwrap();
    let both = vec![added("s/a", "1:1", 0), deleted("t/a")];
    let error = service.update(both).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "endpoints: endpoint key should be prefixed with 's/' got: 't/a'"
    );
    assert!(service.list().await.unwrap().is_empty(), "all or nothing");
}

test_each_server!(a_watch_that_was_cut_off_reports_what_has_changed);
async fn a_watch_that_was_cut_off_reports_what_has_changed(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let service = Endpoints::new(&client, "s").unwrap();
    service.add("s/a", Endpoint::new("1:1"), 0).await.unwrap();
    service.add("s/b", Endpoint::new("2:2"), 0).await.unwrap();
    let proxy = Relay::start(&member.endpoint()).await;
    let away = client_of(&[proxy.endpoint()]);
    let mut watch = Endpoints::new(&away, "s").unwrap().watch().await.unwrap();
    let first = timeout(TIMEOUT, watch.next()).await.unwrap().unwrap();
    assert_eq!(first, [added("s/a", "1:1", 0), added("s/b", "2:2", 0)]);

    proxy.set(RelayMode::Refuse);
    proxy.cut();
    service.delete("s/a").await.unwrap();
    service.add("s/c", Endpoint::new("3:3"), 0).await.unwrap();
    let revision = client
        .range(retcd_api::etcdserverpb::RangeRequest { key: "s/c".into(), ..Default::default() });
    let revision = revision.await.unwrap().header.unwrap().revision;
    client.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    proxy.set(RelayMode::Pass);
    let changes = timeout(TIMEOUT, watch.next()).await.unwrap().unwrap();
    assert_eq!(changes, [deleted("s/a"), added("s/c", "3:3", 0)]);
}

test_each_server!(calls_are_spread_over_all_endpoints);
async fn calls_are_spread_over_all_endpoints(server: &Path) {
    let registry = member(server);
    let hosts = [member(server), member(server)];
    let ids = [cluster_id(&hosts[0]).await, cluster_id(&hosts[1]).await];
    let client = client(&registry);
    let service = Endpoints::new(&client, "my/service").unwrap();
    let resolved = resolve(&client, "etcd:///my/service").await.unwrap();
    let mut known = resolved.endpoints();

    // The call is made before there is an endpoint.
    let early = resolved.channel();
    let early =
        tokio::spawn(async move { MaintenanceClient::new(early).status(StatusRequest {}).await });
    let lease = client.grant_lease(Duration::from_secs(60)).await.unwrap().id;
    service.add("my/service/0", Endpoint::new(hosts[0].endpoint()), lease).await.unwrap();
    let answer = timeout(TIMEOUT, early).await.expect("an endpoint").unwrap().unwrap().into_inner();
    assert_eq!(answer.header.unwrap().cluster_id, ids[0]);

    service.add("my/service/1", Endpoint::new(hosts[1].endpoint()), 0).await.unwrap();
    until_known(&mut known, 2).await;
    until_answered(resolved.channel(), &ids.into()).await;

    client.lease_revoke(lease).await.unwrap();
    until_known(&mut known, 1).await;
    until_answered(resolved.channel(), &[ids[1]].into()).await;
}

test_each_server!(the_last_known_endpoints_stay_while_the_registry_is_down);
async fn the_last_known_endpoints_stay_while_the_registry_is_down(server: &Path) {
    let mut registry = member(server);
    let host = member(server);
    let id = cluster_id(&host).await;
    let client = client(&registry);
    let service = Endpoints::new(&client, "s").unwrap();
    service.add("s/0", Endpoint::new(host.endpoint()), 0).await.unwrap();
    let resolved = resolve(&client, "s").await.unwrap();
    let mut known = resolved.endpoints();
    until_known(&mut known, 1).await;
    registry.process().kill();
    registry.process().wait(TIMEOUT);
    until_answered(resolved.channel(), &[id].into()).await;
    registry.crash_and_restart();
    while service.add("s/1", Endpoint::new(host.endpoint()), 0).await.is_err() {}
    until_known(&mut known, 2).await;
}

test_each_server!(a_host_that_dies_is_left_out_before_its_lease_ends);
async fn a_host_that_dies_is_left_out_before_its_lease_ends(server: &Path) {
    let registry = member(server);
    let mut hosts = [member(server), member(server)];
    let ids = [cluster_id(&hosts[0]).await, cluster_id(&hosts[1]).await];
    let client = client(&registry);
    let service = Endpoints::new(&client, "s").unwrap();
    service.add("s/0", Endpoint::new(hosts[0].endpoint()), 0).await.unwrap();
    service.add("s/1", Endpoint::new(hosts[1].endpoint()), 0).await.unwrap();
    let resolved = resolve(&client, "s").await.unwrap();
    until_answered(resolved.channel(), &ids.into()).await;

    hosts[0].process().kill();
    hosts[0].process().wait(TIMEOUT);
    // Calls on the dying connection may fail; in_time all go to the other endpoint.
    let mut stub = MaintenanceClient::new(resolved.channel());
    let mut in_a_row = 0;
    let calling = async {
        while in_a_row < 10 {
            let answered = stub.status(StatusRequest {}).await;
            in_a_row = if answered.is_ok() { in_a_row + 1 } else { 0 };
        }
    };
    timeout(TIMEOUT, calling).await.expect("the other one answers all calls");
    until_answered(resolved.channel(), &[ids[1]].into()).await;

    // It is still registered, so it is used again as in_time as it is back.
    hosts[0].crash_and_restart();
    until_answered(resolved.channel(), &ids.into()).await;
}

test_each_server!(pick_first_keeps_its_endpoint_until_it_is_lost);
async fn pick_first_keeps_its_endpoint_until_it_is_lost(server: &Path) {
    let registry = member(server);
    let mut hosts = [member(server), member(server)];
    let unused = Port::reserve();
    let ids = [cluster_id(&hosts[0]).await, cluster_id(&hosts[1]).await];
    let client = client(&registry);
    let service = Endpoints::new(&client, "s").unwrap();
    service.add("s/0", Endpoint::new(unused.url()), 0).await.unwrap();
    service.add("s/1", Endpoint::new(hosts[0].endpoint()), 0).await.unwrap();
    service.add("s/2", Endpoint::new(hosts[1].endpoint()), 0).await.unwrap();
    let resolver = Resolver::new(&client, "etcd:///s").policy(Policy::PickFirst);
    let resolved = resolver.resolve().await.unwrap();
    let mut stub = MaintenanceClient::new(resolved.channel());
    let mut answered_by = async || {
        let status = stub.status(StatusRequest {}).await?.into_inner();
        Ok::<_, tonic::Status>(status.header.unwrap().cluster_id)
    };
    for _ in 0..10 {
        assert_eq!(answered_by().await.unwrap(), ids[0], "the first that can be reached");
    }
    hosts[0].process().kill();
    hosts[0].process().wait(TIMEOUT);
    let moving = async { while answered_by().await.ok() != Some(ids[1]) {} };
    timeout(TIMEOUT, moving).await.expect("the next one takes over");
    hosts[0].crash_and_restart();
    for _ in 0..10 {
        assert_eq!(answered_by().await.unwrap(), ids[1], "a connection that works is kept");
    }
    service.delete("s/2").await.unwrap();
    let moving = async { while answered_by().await.ok() != Some(ids[0]) {} };
    timeout(TIMEOUT, moving).await.expect("a removed endpoint is left");
}

test_each_server!(calls_fail_when_no_endpoint_can_be_reached_and_wait_when_there_is_none);
async fn calls_fail_when_no_endpoint_can_be_reached_and_wait_when_there_is_none(server: &Path) {
    let registry = member(server);
    let client = client(&registry);
    let service = Endpoints::new(&client, "s").unwrap();
    let unused = Port::reserve();
    for policy in [Policy::RoundRobin, Policy::PickFirst] {
        service.add("s/0", Endpoint::new(unused.url()), 0).await.unwrap();
        let resolved = Resolver::new(&client, "s").policy(policy).resolve().await.unwrap();
        let mut stub = MaintenanceClient::new(resolved.channel());
        let refused = timeout(TIMEOUT, stub.status(StatusRequest {})).await.expect("an answer");
        let refused = refused.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::Unavailable, "{refused:?}");
        assert!(refused.message().contains("refused"), "{refused:?}");

        service.delete("s/0").await.unwrap();
        until_known(&mut resolved.endpoints(), 0).await;
        let waiting = tokio::spawn(async move {
            // The first calls may still fail with the error of the deleted endpoint.
            loop {
                if let Ok(status) = stub.status(StatusRequest {}).await {
                    return status.into_inner().header.unwrap().cluster_id;
                }
            }
        });
        service.add("s/0", Endpoint::new(registry.endpoint()), 0).await.unwrap();
        let answered = timeout(TIMEOUT, waiting).await.expect("an answer").unwrap();
        assert_eq!(answered, cluster_id(&registry).await);
    }
}

test_each_server!(endpoints_can_be_left_out);
async fn endpoints_can_be_left_out(server: &Path) {
    let registry = member(server);
    let client = client(&registry);
    let service = Endpoints::new(&client, "s").unwrap();
    let near = Endpoint { metadata: json!("near"), ..Endpoint::new(registry.endpoint()) };
    service.add("s/near", near, 0).await.unwrap();
    let unused = Port::reserve();
    service.add("s/far", Endpoint::new(unused.url()), 0).await.unwrap();
    let resolved = resolve_with(&client, "s", |endpoint| {
        let is_near = endpoint.metadata == json!("near");
        is_near.then(|| Channel::from_shared(format!("http://{}", endpoint.addr)).unwrap())
    });
    let resolved = resolved.await.unwrap();
    until_known(&mut resolved.endpoints(), 1).await;
    let ids = [cluster_id(&registry).await];
    for _ in 0..10 {
        until_answered(resolved.channel(), &ids.into()).await;
    }
}

/// A CA that has signed the certificate `service`.
fn service_authority() -> Authority {
    let authority = Authority::new();
    authority.sign("service", &["127.0.0.1"]);
    authority
}

#[tokio::test]
async fn addresses_with_and_without_a_scheme_are_encrypted_once() {
    let (registry, authority) = (member(&server_binary()), service_authority());
    let acceptor = authority.acceptor("service", &["h2"], false);
    let relay = Relay::start_with(&registry.endpoint(), Some(acceptor)).await;
    let (client, ids) = (client(&registry), [cluster_id(&registry).await].into());
    for scheme in ["", "https://"] {
        let endpoint = Endpoint::new(format!("{scheme}{}", relay.endpoint()));
        Endpoints::new(&client, "s").unwrap().add("s/a", endpoint, 0).await.unwrap();
        let resolver = Resolver::new(&client, "s").tls(Tls::new().ca_pem(authority.pem("ca.crt")));
        until_answered(resolver.resolve().await.unwrap().channel(), &ids).await;

        let ca = Certificate::from_pem(authority.pem("ca.crt"));
        let destination = Channel::from_shared(format!("https://{}", relay.endpoint())).unwrap();
        let destination =
            destination.tls_config(ClientTlsConfig::new().ca_certificate(ca)).unwrap();
        let by_tonic = resolve_with(&client, "s", move |_| Some(destination.clone())).await;
        until_answered(by_tonic.unwrap().channel(), &ids).await;
    }
}

#[tokio::test]
async fn calls_with_the_tls_of_tonic_leave_a_server_that_drains() {
    let (registry, authority) = (member(&server_binary()), service_authority());
    let (client, listener) = (client(&registry), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let endpoint = Endpoint::new(listener.local_addr().unwrap().to_string());
    Endpoints::new(&client, "s").unwrap().add("s/a", endpoint, 0).await.unwrap();

    // Each connection starts to drain at its first call, which stays open and so keeps the socket.
    let acceptor = authority.acceptor("service", &["h2"], false);
    tokio::spawn(async move {
        for number in 0..i32::MAX {
            let socket = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
            let mut connection = h2::server::handshake(socket).await.unwrap();
            tokio::spawn(async move {
                let mut open = Vec::new();
                while let Some(Ok((request, mut respond))) = connection.accept().await {
                    let response = http::Response::builder().header("connection-number", number);
                    open.push((request, respond.send_response(response.body(()).unwrap(), false)));
                    connection.graceful_shutdown();
                }
            });
        }
    });

    let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(authority.pem("ca.crt")));
    let resolved = resolve_with(&client, "s", move |endpoint| {
        let destination = Channel::from_shared(format!("https://{}", endpoint.addr)).unwrap();
        Some(destination.tls_config(tls.clone()).unwrap())
    });
    let mut stub = MaintenanceClient::new(resolved.await.unwrap().channel());
    let calling = async {
        let mut open = Vec::new();
        loop {
            let response = stub.snapshot(SnapshotRequest {}).await.expect("no call fails");
            if response.metadata().get("connection-number").unwrap() == "3" {
                return;
            }
            open.push(response);
        }
    };
    in_time("calls move to new connections", Box::pin(calling)).await;
}

test_each_server!(a_registration_is_restored_and_leaves_its_successor_alone);
async fn a_registration_is_restored_and_leaves_its_successor_alone(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let service = Endpoints::new(&client, "s").unwrap();
    service.register(Endpoint::new("no address"), 600).await.unwrap_err();
    let first = service.register(Endpoint::new("host:1"), 600).await.unwrap();
    service.delete("s/host:1").await.unwrap();
    until_count(&client, "s/", 1).await;
    client.lease_revoke(client.lease_leases().await.unwrap().leases[0].id).await.unwrap();
    until_count(&client, "s/", 1).await;

    let successor = service.register(Endpoint::new("host:1"), 600).await.unwrap();
    let stored = async || client.range(retcd_client::Get::prefix("s/")).await.unwrap().kvs;
    let before = stored().await;
    first.deregister().await.unwrap();
    assert_eq!(stored().await, before);
    drop(successor);
    until_count(&client, "s/", 0).await;
}
