//! The end of a program, of a session, and of a tokio runtime that shares a client.

use std::path::Path;
use std::time::Duration;

use retcd_client::concurrency::{DoubleBarrier, Election, Error, Mutex, RwMutex, Session};
use retcd_client::naming::{Endpoint, Endpoints};
use retcd_client::{CachedMirror, Client, Get, Leasing, Put, Watch};
use retcd_testkit::wait::{ensure, until};
use retcd_testkit::{Relay, RelayMode, server_binary};
use tokio::runtime::{Builder, Runtime};

use crate::client::fixture::{TIMEOUT, client, client_of, in_time, member, test_each_server};

const TTL: Duration = Duration::from_secs(600);

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

async fn keys(client: &Client) -> Vec<String> {
    let kvs = client.range(Get::all()).await.unwrap().kvs;
    kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect()
}

test_each_server!(a_shutdown_releases_everything_but_orphaned_leases);
async fn a_shutdown_releases_everything_but_orphaned_leases(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let session = Session::with_ttl(&client.namespaced("app/"), TTL).await.unwrap();
    let _locked = Mutex::new(&session, "held").lock().await.unwrap();
    let _leading = Election::new(&session, "led").campaign("me").await.unwrap();
    let service = Endpoints::new(&client, "service").unwrap();
    let registration = service.register(Endpoint::new("10.0.0.7:80"), TTL).await.unwrap();
    let cache = Leasing::start(&client, "leasing/", TTL).await.unwrap();
    cache.get("cached").await.unwrap();
    for name in ["dropped", "orphaned"] {
        let session = Session::with_ttl(&client, TTL).await.unwrap();
        client.put(Put::new(name, "").lease(session.lease())).await.unwrap();
        if name == "orphaned" {
            session.orphan().await;
        }
    }
    let foreign = client.grant_lease(TTL).await.unwrap().id;
    client.put(Put::new("foreign", "").lease(foreign)).await.unwrap();
    drop(Mutex::new(&Session::with_lease(&client, foreign), "borrowed").lock().await.unwrap());

    client.with_own_streams().shutdown().await.unwrap();
    assert!(session.is_done());
    assert_eq!(keys(&client).await, ["foreign", "orphaned"]);
    Session::start(&client).await.unwrap_err();
    service.register(Endpoint::new("10.0.0.8:80"), TTL).await.unwrap_err();
    registration.deregister().await.unwrap();
    cache.get("cached").await.unwrap();
    assert_eq!(client.lease_leases().await.unwrap().leases.len(), 2);
}

#[tokio::test]
async fn a_shutdown_that_cannot_revoke_fails_and_can_be_repeated() {
    let member = member(&server_binary());
    let relay = Relay::start(&member.endpoint()).await;
    let client = client_of(&[relay.endpoint()]);
    let session = Session::with_ttl(&client, TTL).await.unwrap();
    let _locked = Mutex::new(&session, "held").lock().await.unwrap();
    relay.set(RelayMode::Refuse);
    relay.cut();
    client.with_timeout(Duration::from_millis(200)).shutdown().await.unwrap_err();
    assert!(session.is_done());
    relay.set(RelayMode::Pass);
    client.shutdown().await.unwrap();
    assert!(keys(&client).await.is_empty());
}

#[tokio::test]
async fn releases_end_without_a_cluster() {
    let (member, ttl) = (member(&server_binary()), Duration::from_secs(5));
    let relay = Relay::start(&member.endpoint()).await;
    let client = Client::builder([relay.endpoint()]).build().unwrap();
    let [session, closed] =
        [Session::with_ttl(&client, ttl).await, Session::with_ttl(&client, ttl).await]
            .map(Result::unwrap);
    let locked = Mutex::new(&session, "held").lock().await.unwrap();
    let leadership = Election::new(&session, "led").campaign("me").await.unwrap();
    let entered = DoubleBarrier::new(&session, "barrier", 1).enter().await.unwrap();
    let service = Endpoints::new(&client, "service").unwrap();
    let registration = service.register(Endpoint::new("10.0.0.7:80"), ttl).await.unwrap();
    let cache = Leasing::start(&client, "leasing/", ttl).await.unwrap();
    relay.set(RelayMode::Silence);
    let releases = async {
        tokio::join!(
            async { closed.close().await.unwrap_err() },
            async { locked.unlock().await.unwrap_err() },
            async { leadership.resign().await.unwrap_err() },
            async { entered.leave().await.unwrap_err() },
            async { registration.deregister().await.unwrap_err() },
            async { cache.close().await.unwrap_err() },
            async { client.lease_revoke(1).await.unwrap_err() },
            async { client.unlock("key").await.unwrap_err() },
        )
    };
    in_time("all releases end", Box::pin(releases)).await;
}

#[tokio::test]
async fn a_session_that_has_ended_gets_no_guard() {
    let member = member(&server_binary());
    let session = Session::with_ttl(&client(&member), TTL).await.unwrap();
    // The lease still exists, but nothing renews it.
    session.orphan().await;
    let expired = Some(Error::SessionExpired);
    assert_eq!(Mutex::new(&session, "a").lock().await.err(), expired);
    assert_eq!(Mutex::new(&session, "b").try_lock().await.err(), expired);
    assert_eq!(RwMutex::new(&session, "c").write().await.err(), expired);
    assert_eq!(Election::new(&session, "d").campaign("").await.err(), expired);
    assert_eq!(DoubleBarrier::new(&session, "e", 1).enter().await.err(), expired);
    assert!(keys(session.client()).await.is_empty());
}

#[test]
fn watches_and_mirrors_outlive_the_runtime_of_their_stream() {
    let member = member(&server_binary());
    let (client, ending, main) = (client(&member), runtime(), runtime());
    let (mut first, mirror) = ending.block_on(async {
        let mut watch = client.watch(Watch::key("k")).await;
        watch.created().await.unwrap();
        (watch, CachedMirror::start(&client, "k").await.unwrap())
    });
    let (mut second, mut changes) = main.block_on(async {
        let mut watch = client.watch(Watch::key("k")).await;
        watch.created().await.unwrap();
        client.put(Put::new("k", "1")).await.unwrap();
        until(TIMEOUT, async || ensure(mirror.get("k").is_some(), "the key is missing")).await;
        (watch, mirror.changes())
    });
    drop(ending);
    assert!(!mirror.is_following());
    main.block_on(in_time("the events", async {
        client.put(Put::new("k", "2")).await.unwrap();
        assert_eq!(changes.next().await.kv.unwrap().value, "2");
        for watch in [&mut first, &mut second] {
            let mut values = Vec::new();
            while values.len() < 2 {
                let events = watch.next().await.unwrap().events;
                values.extend(events.into_iter().map(|event| event.kv.unwrap().value));
            }
            assert_eq!(values, ["1", "2"]);
        }
        until(TIMEOUT, async || ensure(mirror.is_following(), "it does not follow")).await;
    }));
}

#[test]
fn streams_with_timers_move_to_another_runtime() {
    let member = member(&server_binary());
    let (client, ending, main) = (client(&member), runtime(), runtime());
    let lease = main.block_on(client.grant_lease(Duration::from_secs(6))).unwrap().id;
    let (mut watcher, mut renewals) = (client.watcher(), client.lease_keep_alive(lease));
    ending.block_on(async {
        watcher.create(Watch::key("k").from_revision(1)).await;
        client.put(Put::new("k", "1")).await.unwrap();
        watcher.next().await.unwrap();
        renewals.next().await.unwrap().unwrap();
    });
    drop(ending);
    main.block_on(in_time("an event and a renewal", async {
        let (event, put) = tokio::join!(biased; watcher.next(), client.put(Put::new("k", "2")));
        assert_eq!(event.unwrap().header.unwrap().revision, put.unwrap().header.unwrap().revision);
        renewals.next().await.unwrap().unwrap();
    }));
}

#[test]
fn a_cached_key_is_given_up_after_the_runtime_of_its_reader_has_ended() {
    let member = member(&server_binary());
    let (client, main) = (client(&member), runtime());
    let start = || main.block_on(Leasing::start(&client, "leasing/", TTL)).unwrap();
    let (reader, writer) = (start(), start());
    let is_cached = async || {
        reader.get("k").await.unwrap();
        ensure(keys(&client).await == ["leasing/k"], "the key is not cached")
    };
    runtime().block_on(until(TIMEOUT, is_cached));
    main.block_on(async {
        in_time("the write", writer.put(Put::new("k", "new"))).await.unwrap();
        assert_eq!(reader.get("k").await.unwrap().kvs[0].value, "new");
    });
}
