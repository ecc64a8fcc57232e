//! Members that die or are isolated, lock owners that are paused, answers that are lost: for each part of the library.

use std::path::Path;
use std::sync::{Arc, Condvar, Mutex as StdMutex};
use std::time::{Duration, Instant};

use retcd_api::error::RpcError;
use retcd_client::concurrency::{Election, Error, Isolation, Mutex, Session, Stm, transact};
use retcd_client::naming::{Endpoint, Endpoints};
use retcd_client::{CachedMirror, Client, Get, Leasing, Put, Subscription, Txn, Watch};
use retcd_testkit::wait::{ensure, equal, until};
use retcd_testkit::{Cluster, Fault, MemberPlan, Plan, Relay, RelayMode};

use crate::client::fixture::{
    TIMEOUT, client, client_of, in_time, member, test_each_server, until_count, value,
};

/// Writes the numbers after `next` to a key, until `count` have certainly been written. Those whose outcome is unknown
/// are left out.
async fn count_up(client: &Client, name: &'static str, mut next: u32, count: usize) -> Vec<String> {
    let mut certain = Vec::new();
    while certain.len() < count {
        next += 1;
        let number = next.to_string();
        match client.put(Put::new(name, number.clone())).await {
            Ok(_) => certain.push(number),
            Err(error) => assert!(error.may_have_happened(), "{error:?}"),
        }
    }
    certain
}

/// Reads events until `last` is among the values. No revision may come twice or out of order.
async fn values_until(changes: &mut Subscription, last: &str) -> Vec<String> {
    let (mut values, mut revision) = (Vec::<String>::new(), 0);
    while values.last().is_none_or(|value| value != last) {
        let reply = in_time("an event", changes.next()).await.unwrap();
        for kv in reply.events.into_iter().filter_map(|event| event.kv) {
            assert!(kv.mod_revision > revision, "{} after {revision}", kv.mod_revision);
            revision = kv.mod_revision;
            values.push(String::from_utf8(kv.value.to_vec()).unwrap());
        }
    }
    values
}

fn endpoints(cluster: &Cluster) -> Vec<String> {
    cluster.slots().into_iter().map(|slot| cluster.endpoint(slot)).collect()
}

test_each_server!(multi_thread locks_watches_and_services_survive_a_killed_member);
async fn locks_watches_and_services_survive_a_killed_member(server: &Path) {
    let mut cluster = Cluster::start(Plan::three_of(server)).await;
    let client = client_of(&endpoints(&cluster));
    let session = Session::with_ttl(&client, 20).await.unwrap();
    let locked = Mutex::new(&session, "m").lock().await.unwrap();
    let leadership = Election::new(&session, "e").campaign("me").await.unwrap();
    let service = Endpoints::new(&client, "s").unwrap();
    service.add("s/1", Endpoint::new("1:1"), session.lease()).await.unwrap();
    let mut changes = client.watch(Watch::key("k")).await;
    in_time("the watch", changes.created()).await.unwrap();

    let mut written = count_up(&client, "k", 0, 5).await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    written.extend(count_up(&client, "k", 1_000_000, 20).await);
    let seen = values_until(&mut changes, written.last().unwrap()).await;
    // In order; those of unknown outcome may be in between.
    let mut seen = seen.into_iter();
    for number in &written {
        assert!(seen.any(|value| value == *number), "{number} was written and not seen");
    }

    assert!(!session.is_done());
    let check = Txn::new().when(locked.is_owner());
    assert!(client.txn(check).await.unwrap().succeeded);
    assert_eq!(service.list().await.unwrap().len(), 1);
    in_time("others can proclaim", leadership.proclaim("still me")).await.unwrap();
    in_time("and unlock", locked.unlock()).await.unwrap();
}

test_each_server!(multi_thread an_isolated_member_is_avoided);
async fn an_isolated_member_is_avoided(server: &Path) {
    let mut cluster = Cluster::start(Plan::three_of(server).with_links()).await;
    let client = client_of(&endpoints(&cluster));
    client.put(Put::new("k", "1")).await.unwrap();
    let leader = cluster.leader().await;
    let isolated = cluster.others(&[leader])[0];
    let there = Client::builder([cluster.endpoint(isolated)]).require_leader().build().unwrap();
    let mut changes = there.watch(Watch::key("k")).await;
    in_time("the watch", changes.created()).await.unwrap();

    cluster.links().between(&[isolated], &cluster.others(&[isolated]), Fault::Silent);
    // A follower may have created the watch before it has applied the first write, and then sends its event first.
    let until_error = async {
        loop {
            if let Err(error) = changes.next().await {
                break error;
            }
        }
    };
    let error = in_time("the watch ends without a leader", until_error).await;
    assert_eq!(error.rpc(), Some(&RpcError::NoLeader));
    for _ in 0..6 {
        assert_eq!(value(&client, "k").await, "1", "reads go to the others");
    }
    cluster.links().heal();
    cluster.leader().await;
    let mut changes = there.watch(Watch::key("k").from_revision(1)).await;
    let again = async {
        while changes.next().await.is_err() {
            changes = there.watch(Watch::key("k").from_revision(1)).await;
        }
    };
    in_time("and may watch again", again).await;
}

test_each_server!(multi_thread an_endpoint_that_does_not_answer_is_avoided);
async fn an_endpoint_that_does_not_answer_is_avoided(server: &Path) {
    let cluster = Cluster::start(Plan::three_of(server)).await;
    let mut proxies = Vec::new();
    for endpoint in endpoints(&cluster) {
        proxies.push(Relay::start(&endpoint).await);
    }
    // The watch is at the first one.
    let only = Client::builder([proxies[0].endpoint(), proxies[1].endpoint()])
        .keep_alive(Duration::from_secs(10), Duration::from_secs(1))
        .timeout(TIMEOUT)
        .build()
        .unwrap();
    let mut changes = only.watch(Watch::key("k")).await;
    in_time("the watch", changes.created()).await.unwrap();
    let other = client_of(&endpoints(&cluster));
    proxies[0].set(RelayMode::Silence);

    let impatient = only.with_timeout(Duration::from_secs(2));
    let mut in_a_row = 0;
    let calling = async {
        while in_a_row < 5 {
            let read = impatient.range(Get::key("k")).await;
            in_a_row = if read.is_ok() { in_a_row + 1 } else { 0 };
        }
    };
    in_time("the other endpoint answers", calling).await;
    other.put(Put::new("k", "1")).await.unwrap();
    assert_eq!(values_until(&mut changes, "1").await, ["1"], "wherever it was watched");
    proxies[0].set(RelayMode::Pass);
    other.put(Put::new("k", "2")).await.unwrap();
    assert_eq!(values_until(&mut changes, "2").await, ["2"]);
}

test_each_server!(queued_keys_whose_answer_is_lost_are_found_again);
async fn queued_keys_whose_answer_is_lost_are_found_again(server: &Path) {
    let member = member(server);
    let direct = client(&member);
    let proxy = Relay::start(&member.endpoint()).await;
    let client = client_of(&[proxy.endpoint()]);
    let session = Session::with_ttl(&client, 60).await.unwrap();
    let mutex = Mutex::new(&session, "m");
    proxy.set(RelayMode::DropReplies);
    let breaking = async {
        until_count(&direct, "m/", 1).await;
        proxy.set(RelayMode::Pass);
        proxy.cut();
    };
    let both = async { tokio::join!(mutex.lock(), breaking).0 };
    let locked = in_time("the lock", Box::pin(both)).await.unwrap();
    let kv = direct.range(Get::prefix("m/")).await.unwrap().kvs.remove(0);
    assert_eq!((kv.version, kv.create_revision), (1, locked.fencing_token()));
    locked.unlock().await.unwrap();
}

test_each_server!(transactions_in_code_are_not_repeated_when_the_answer_to_the_commit_is_lost);
async fn transactions_in_code_are_not_repeated_when_the_answer_to_the_commit_is_lost(
    server: &Path,
) {
    let member = member(server);
    let direct = client(&member);
    let proxy = Relay::start(&member.endpoint()).await;
    let client = client_of(&[proxy.endpoint()]);
    client.put(Put::new("n", "0")).await.unwrap();
    let committing = transact(&client, Isolation::default(), async |stm: &mut Stm| {
        stm.get("n").await?;
        stm.put("n", "1");
        proxy.set(RelayMode::DropReplies);
        Ok::<_, retcd_client::Error>(())
    });
    let breaking = async {
        while value(&direct, "n").await != "1" {}
        proxy.set(RelayMode::Pass);
        proxy.cut();
    };
    let both = async { tokio::join!(committing, breaking).0 };
    let error = in_time("the end", Box::pin(both)).await.unwrap_err();
    assert!(error.may_have_happened(), "{error:?}");
    assert_eq!(direct.range(Get::key("n")).await.unwrap().kvs[0].version, 2);
}

test_each_server!(a_cache_drops_keys_whose_write_has_an_unknown_outcome);
async fn a_cache_drops_keys_whose_write_has_an_unknown_outcome(server: &Path) {
    let member = member(server);
    let direct = client(&member);
    let proxy = Relay::start(&member.endpoint()).await;
    let client = client_of(&[proxy.endpoint()]);
    let cache = Leasing::start(&client, "l/", 60).await.unwrap();
    cache.put(Put::new("k", "1")).await.unwrap();
    let owning = async {
        while direct.range(Get::key("l/k")).await.unwrap().count == 0 {
            cache.get("k").await.unwrap();
        }
    };
    in_time("the key is owned", owning).await;
    proxy.set(RelayMode::DropReplies);
    let breaking = async {
        while value(&direct, "k").await != "2" {}
        proxy.set(RelayMode::Pass);
        proxy.cut();
    };
    let both = async { tokio::join!(cache.put(Put::new("k", "2")), breaking).0 };
    let error = in_time("the write ends", Box::pin(both)).await.unwrap_err();
    assert!(error.may_have_happened(), "{error:?}");
    assert_eq!(cache.get("k").await.unwrap().kvs[0].value, "2");
    in_time("it can be written again", cache.put(Put::new("k", "3"))).await.unwrap();
    assert_eq!(cache.get("k").await.unwrap().kvs[0].value, "3");
}

/// A number that threads raise and wait for.
#[derive(Default)]
struct Highest {
    number: StdMutex<i64>,
    raised: Condvar,
}

impl Highest {
    fn raise(&self, number: i64) {
        let mut highest = self.number.lock().unwrap();
        *highest = number.max(*highest);
        self.raised.notify_all();
    }

    /// Blocks the whole thread, and so every task of its runtime, as a paused process is blocked.
    fn pause_until_above(&self, number: i64) {
        let highest = self.number.lock().unwrap();
        let is_low = |highest: &mut i64| *highest <= number;
        let (_highest, waited) = self.raised.wait_timeout_while(highest, TIMEOUT, is_low).unwrap();
        assert!(!waited.timed_out(), "no higher number than {number}");
    }
}

/// Runs in a thread with a runtime of its own, like another process.
fn in_own_thread<T: Send + 'static>(
    work: impl AsyncFnOnce() -> T + Send + 'static,
) -> std::thread::JoinHandle<T> {
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(work())
    })
}

test_each_server!(blocking writes_of_an_owner_that_was_paused_past_its_lease_are_refused);
fn writes_of_an_owner_that_was_paused_past_its_lease_are_refused(server: &Path) {
    let member = member(server);
    let endpoint = member.endpoint();
    let highest = Arc::new(Highest::default());
    let late = {
        let (endpoint, highest) = (endpoint.clone(), highest.clone());
        in_own_thread(async move || {
            let client = client_of(&[endpoint]);
            let session = Session::with_ttl(&client, 1).await.unwrap();
            let locked = Mutex::new(&session, "m").lock().await.unwrap();
            until(TIMEOUT, async || ensure(session.is_certain(), "no renewal comes through")).await;
            highest.raise(locked.fencing_token());
            highest.pause_until_above(locked.fencing_token());
            assert!(!session.is_certain(), "the clock shows it before any request does");
            let write = Txn::new().when(locked.is_owner()).put(Put::new("guarded", "late"));
            assert!(!client.txn(write).await.unwrap().succeeded, "the lock is lost");
            in_time("the session ends", session.done()).await;
            assert_eq!(locked.unlock().await.unwrap_err(), Error::SessionExpired);
        })
    };
    highest.pause_until_above(0);
    let next = {
        let (endpoint, highest) = (endpoint.clone(), highest.clone());
        in_own_thread(async move || {
            let client = client_of(&[endpoint]);
            let session = Session::with_ttl(&client, 60).await.unwrap();
            let locked = in_time("its turn", Mutex::new(&session, "m").lock()).await.unwrap();
            let write = Txn::new().when(locked.is_owner()).put(Put::new("guarded", "in time"));
            assert!(client.txn(write).await.unwrap().succeeded);
            highest.raise(locked.fencing_token());
            locked.unlock().await.unwrap();
        })
    };
    next.join().unwrap();
    late.join().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let written = runtime.block_on(async { value(&client_of(&[endpoint]), "guarded").await });
    assert_eq!(written, "in time");
}

test_each_server!(blocking tokens_fence_off_paused_owners_every_time);
fn tokens_fence_off_paused_owners_every_time(server: &Path) {
    let member = member(server);
    let endpoint = member.endpoint();
    let highest = Arc::new(Highest::default());
    // Each owner but the last is paused while it owns the lock, until the next one has got it.
    let owners: Vec<_> = (0..5)
        .map(|number| {
            let (endpoint, highest) = (endpoint.clone(), highest.clone());
            in_own_thread(async move || {
                let client = client_of(&[endpoint]);
                let session = Session::with_ttl(&client, 1).await.unwrap();
                let mutex = Mutex::new(&session, "m");
                let Ok(locked) = in_time("its turn", mutex.lock()).await else {
                    // The machine is so busy that the lease has ended in the queue.
                    return None;
                };
                let token = locked.fencing_token();
                highest.raise(token);
                let before = *highest.number.lock().unwrap();
                let put = Put::new("fenced", format!("{token}"));
                let write = Txn::new().when(locked.is_owner()).put(put);
                let written = client.txn(write).await.unwrap().succeeded;
                if number % 2 == 0 {
                    // Blocks until the lease has ended and the next one owns the lock, if there is a next one.
                    let end = Instant::now() + Duration::from_secs(5);
                    while *highest.number.lock().unwrap() <= before && Instant::now() < end {
                        std::thread::yield_now();
                    }
                }
                let put = Put::new("fenced", format!("{token}"));
                let write = Txn::new().when(locked.is_owner()).put(put);
                let again = client.txn(write).await.unwrap().succeeded;
                drop(locked.unlock().await);
                Some((token, written, again))
            })
        })
        .collect();
    let turns: Vec<_> = owners.into_iter().filter_map(|owner| owner.join().unwrap()).collect();
    assert!(!turns.is_empty());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = client_of(&[endpoint]);
        let mut changes = client.watch(Watch::key("fenced").from_revision(1)).await;
        let last = value(&client, "fenced").await;
        let mut tokens = Vec::new();
        let revision = client.range(Get::key("fenced")).await.unwrap().kvs[0].mod_revision;
        let mut seen = 0;
        while seen < revision {
            for event in in_time("history", changes.next()).await.unwrap().events {
                let kv = event.kv.unwrap();
                seen = kv.mod_revision;
                tokens.push(std::str::from_utf8(&kv.value).unwrap().parse::<i64>().unwrap());
            }
        }
        assert_eq!(tokens.last().unwrap().to_string(), last);
        assert!(tokens.is_sorted(), "a write with an old token came after a newer one: {tokens:?}");
    });
}

#[tokio::test]
async fn a_lock_key_that_a_late_request_puts_is_deleted() {
    let member = member(&retcd_testkit::server_binary());
    let (direct, relay) = (client(&member), Relay::start(&member.endpoint()).await);
    let session = Session::with_ttl(&client_of(&[relay.endpoint()]), 600).await.unwrap();
    relay.set(RelayMode::DropReplies);
    let breaking = async {
        until_count(&direct, "m/", 1).await;
        relay.set(RelayMode::Pass);
        relay.cut();
    };
    let mutex = Mutex::new(&session, "m");
    let locked = tokio::join!(mutex.lock(), breaking).0.unwrap();
    let late = Put::new(locked.key(), "").lease(session.lease());
    locked.unlock().await.unwrap();
    direct.put(late).await.unwrap();
    until_count(&direct, "m/", 0).await;
    assert!(!session.is_done());
}

#[tokio::test]
async fn the_periodic_sync_finds_the_voters() {
    let mut cluster = Cluster::start(Plan::new(2)).await;
    cluster.add(MemberPlan::new(), true).await;
    let client = client_of(&[cluster.endpoint(0)]);
    let _sync = client.sync_endpoints_every(Duration::ZERO);
    until(TIMEOUT, async || ensure(client.endpoints().len() > 1, "no sync")).await;
    let mut voters = [0, 1].map(|slot| format!("http://{}", cluster.endpoint(slot)));
    let mut endpoints = client.endpoints();
    voters.sort();
    endpoints.sort();
    assert_eq!(endpoints, voters);
}

#[tokio::test]
async fn a_mirror_reports_that_its_only_member_has_no_leader_or_is_down() {
    let mut cluster = Cluster::start(Plan::new(2)).await;
    let client = client_of(&[cluster.endpoint(0)]);
    let mirror = CachedMirror::start(&client, "k").await.unwrap();
    let state = async |expected| {
        until(TIMEOUT, async || equal(&(mirror.is_following(), mirror.error()), &expected)).await;
    };
    state((true, None)).await;
    cluster.kill(1);
    state((false, Some(retcd_client::Error::Rpc(RpcError::NoLeader)))).await;
    cluster.start_again(1);
    state((true, None)).await;
    cluster.kill(0);
    state((false, None)).await;
}
