//! Sessions, locks, elections and transactions against a real server.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use retcd_api::etcdserverpb::{CompactionRequest, PutRequest, RangeResponse};
use retcd_client::concurrency::{Election, Error, Isolation, Mutex, Session, Stm, transact};
use retcd_client::{Client, Delete, Get, Put, Txn};
use retcd_testkit::{Relay, RelayMode};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::client::fixture::{
    TIMEOUT, client, client_of, in_time, member, session, test_each_server, until_count,
};

async fn under(client: &Client, prefix: &str) -> RangeResponse {
    client.range(Get::prefix(prefix)).await.unwrap()
}

async fn put(client: &Client, key: &'static str, value: &'static str) -> i64 {
    client.put(Put::new(key, value)).await.unwrap().header.unwrap().revision
}

test_each_server!(a_session_lives_until_it_is_closed);
async fn a_session_lives_until_it_is_closed(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let session = Session::with_ttl(&client, 4).await.unwrap();
    let key = PutRequest { key: "s".into(), lease: session.lease(), ..Default::default() };
    client.put(key).await.unwrap();
    // Longer than the lease would live by itself.
    assert!(timeout(Duration::from_secs(7), session.done()).await.is_err());
    assert_eq!(under(&client, "s").await.count, 1);

    session.close().await.unwrap();
    assert!(session.is_done());
    assert_eq!(under(&client, "s").await.count, 0);
    session.close().await.expect("closing twice does no harm");
}

test_each_server!(a_session_notices_that_its_lease_is_gone);
async fn a_session_notices_that_its_lease_is_gone(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let session = Session::with_ttl(&client, 1).await.unwrap();
    client.lease_revoke(session.lease()).await.unwrap();
    timeout(TIMEOUT, session.done()).await.expect("the next renewal fails");
    let late = Mutex::new(&session, "m").lock().await.unwrap_err();
    assert_eq!(late.to_string(), "etcdserver: requested lease not found");
}

test_each_server!(a_dropped_session_lets_its_lease_expire);
async fn a_dropped_session_lets_its_lease_expire(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let session = Session::with_ttl(&client, 4).await.unwrap();
    let key = PutRequest { key: "s".into(), lease: session.lease(), ..Default::default() };
    client.put(key).await.unwrap();
    drop(session);
    until_count(&client, "s", 0).await;
}

test_each_server!(multi_thread a_mutex_has_one_owner_at_a_time_and_growing_tokens);
async fn a_mutex_has_one_owner_at_a_time_and_growing_tokens(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let is_held: &'static AtomicBool = Box::leak(Box::new(AtomicBool::new(false)));
    let rounds: &'static AtomicUsize = Box::leak(Box::new(AtomicUsize::new(0)));
    let mut owners = JoinSet::new();
    for _ in 0..4 {
        let client = client.clone();
        owners.spawn(async move {
            let session = session(&client).await;
            let mut tokens = Vec::new();
            for _ in 0..5 {
                let locked = Mutex::new(&session, "m").lock().await.unwrap();
                assert!(!is_held.swap(true, Ordering::SeqCst), "two owners");
                let check = Txn::new().when(locked.is_owner()).into_request();
                assert!(client.txn(check).await.unwrap().succeeded);
                tokens.push((rounds.fetch_add(1, Ordering::SeqCst), locked.fencing_token()));
                is_held.store(false, Ordering::SeqCst);
                locked.unlock().await.unwrap();
            }
            tokens
        });
    }
    let all = timeout(TIMEOUT, owners.join_all()).await.expect("all owners finish in time");
    let mut tokens = all.concat();
    tokens.sort_unstable();
    assert_eq!(tokens.len(), 20);
    assert!(tokens.is_sorted_by(|a, b| a.1 < b.1), "tokens grow from owner to owner: {tokens:?}");
    assert_eq!(under(&client, "m/").await.count, 0);
}

test_each_server!(lock_keys_are_those_of_go);
async fn lock_keys_are_those_of_go(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let (one, other) = (session(&client).await, session(&client).await);
    let locked = Mutex::new(&one, "m").lock().await.unwrap();
    assert_eq!(locked.key(), &Bytes::from(format!("m/{:x}", one.lease())));
    let kv = &under(&client, "m/").await.kvs[0];
    assert_eq!((kv.lease, kv.create_revision), (one.lease(), locked.fencing_token()));
    assert!(kv.value.is_empty());

    assert_eq!(Mutex::new(&other, "m").try_lock().await.unwrap_err(), Error::Locked);
    assert_eq!(under(&client, "m/").await.count, 1, "a failed try_lock leaves the queue");
    locked.unlock().await.unwrap();
}

test_each_server!(tasks_that_share_a_session_exclude_each_other);
async fn tasks_that_share_a_session_exclude_each_other(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let (one, other) = (session(&client).await, session(&client).await);
    let mutex = Mutex::new(&one, "m");
    let first = mutex.lock().await.unwrap();
    assert_eq!(Mutex::new(&one, "m").try_lock().await.unwrap_err(), Error::Locked);
    let others = Mutex::new(&other, "m");
    assert_eq!(others.try_lock().await.unwrap_err(), Error::Locked);

    // A task that gives up does not block the next one of its session.
    let waiting = || {
        let others = others.clone();
        tokio::spawn(async move { others.lock().await })
    };
    let (given_up, patient) = (waiting(), waiting());
    put(&client, "other", "").await;
    given_up.abort();
    put(&client, "other", "").await;
    first.unlock().await.unwrap();
    let held = timeout(TIMEOUT, patient).await.expect("it is the next").unwrap().unwrap();
    assert_eq!(mutex.try_lock().await.unwrap_err(), Error::Locked);

    // Each release and each attempt may meet at the server.
    held.unlock().await.unwrap();
    let (mut tasks, last_token) = (JoinSet::new(), Arc::new(AtomicI64::new(0)));
    for _ in 0..4 {
        let (client, mutex, last_token) = (client.clone(), mutex.clone(), last_token.clone());
        tasks.spawn(async move {
            for _ in 0..25 {
                let locked = mutex.lock().await.unwrap();
                let token = locked.fencing_token();
                assert!(last_token.swap(token, Ordering::SeqCst) < token);
                let check = Txn::new().when(locked.is_owner());
                assert!(client.txn(check).await.unwrap().succeeded, "the mutex is held");
                assert_eq!(last_token.load(Ordering::SeqCst), token);
                locked.unlock().await.unwrap();
            }
        });
    }
    tasks.join_all().await;
}

test_each_server!(a_resumed_lease_has_the_locks_that_it_had);
async fn a_resumed_lease_has_the_locks_that_it_had(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let before = session(&client).await;
    let locked = Mutex::new(&before, "m").lock().await.unwrap();
    let after = Session::with_lease(&client, before.lease());
    let again = Mutex::new(&after, "m").try_lock().await.unwrap();
    assert_eq!(again.fencing_token(), locked.fencing_token());
}

test_each_server!(giving_up_leaves_the_queue);
async fn giving_up_leaves_the_queue(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let (one, other) = (session(&client).await, session(&client).await);
    let locked = Mutex::new(&one, "m").lock().await.unwrap();
    let mutex = Mutex::new(&other, "m");
    let mut waiting = Box::pin(mutex.lock());
    let queued = async { until_count(&client, "m/", 2).await };
    tokio::select! {
        _ = &mut waiting => panic!("the mutex is held"),
        () = queued => {}
    }
    drop(waiting);
    until_count(&client, "m/", 1).await;

    // Dropped before the key was put, and locked again at once: the old deletion must not hit the new key.
    for _ in 0..20 {
        let mut waiting = Box::pin(mutex.lock());
        tokio::select! {
            biased;
            _ = &mut waiting => panic!("the mutex is held"),
            () = tokio::task::yield_now() => {}
        }
        drop(waiting);
    }
    drop(locked);
    let locked =
        timeout(TIMEOUT, mutex.lock()).await.expect("a dropped mutex is released").unwrap();
    locked.unlock().await.expect("it was still ours");
}

test_each_server!(a_lost_lease_ends_waiting_and_ownership);
async fn a_lost_lease_ends_waiting_and_ownership(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let (one, other) = (session(&client).await, session(&client).await);
    let locked = Mutex::new(&one, "m").lock().await.unwrap();
    let mutex = Mutex::new(&other, "m");
    let lose = async {
        until_count(&client, "m/", 2).await;
        client.lease_revoke(other.lease()).await.unwrap();
        client.lease_revoke(one.lease()).await.unwrap();
    };
    let both = Box::pin(async { tokio::join!(mutex.lock(), lose) });
    let (waited, ()) = timeout(TIMEOUT, both).await.expect("waiting ends with the lease");
    assert_eq!(waited.unwrap_err(), Error::SessionExpired);
    let check = Txn::new().when(locked.is_owner()).into_request();
    assert!(!client.txn(check).await.unwrap().succeeded, "the lock is lost");
    assert_eq!(locked.unlock().await.unwrap_err(), Error::SessionExpired);
}

test_each_server!(waiting_survives_a_restart_and_a_compaction);
async fn waiting_survives_a_restart_and_a_compaction(server: &Path) {
    let mut member = member(server);
    let client = client(&member);
    let (one, other) = (session(&client).await, session(&client).await);
    let locked = Mutex::new(&one, "m").lock().await.unwrap();
    let mutex = Mutex::new(&other, "m");
    let waiting = tokio::spawn(async move { mutex.lock().await });
    until_count(&client, "m/", 2).await;
    member.crash_and_restart();
    until_count(&client, "m/", 2).await;
    let revision = under(&client, "m/").await.header.unwrap().revision;
    client.compact(CompactionRequest { revision, ..Default::default() }).await.unwrap();
    locked.unlock().await.unwrap();
    let locked = timeout(TIMEOUT, waiting).await.expect("its turn").unwrap().unwrap();
    locked.unlock().await.unwrap();
}

test_each_server!(candidates_lead_one_after_the_other);
async fn candidates_lead_one_after_the_other(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let (one, other) = (session(&client).await, session(&client).await);
    let first = Election::new(&one, "e");
    let second = Election::new(&other, "e");
    assert_eq!(first.leader().await.unwrap_err(), Error::NoLeader);
    let mut observer = second.observe();
    let next = async |observer: &mut retcd_client::concurrency::Observer| {
        timeout(TIMEOUT, observer.next()).await.expect("news").unwrap().value
    };

    let leadership = first.campaign("a").await.unwrap();
    assert_eq!(next(&mut observer).await, "a");
    leadership.proclaim("b").await.unwrap();
    assert_eq!(next(&mut observer).await, "b");
    assert_eq!(second.leader().await.unwrap().value, "b");

    let campaign = tokio::spawn(async move { second.campaign("c").await });
    until_count(&client, "e/", 2).await;
    let resumed = first.resume(leadership.key().clone(), leadership.create_revision());
    resumed.resign().await.unwrap();
    let next_leadership = timeout(TIMEOUT, campaign).await.unwrap().unwrap().unwrap();
    assert!(next_leadership.create_revision() > leadership.create_revision());
    assert_eq!(next(&mut observer).await, "c");
    assert_eq!(leadership.proclaim("d").await.unwrap_err(), Error::NotLeader);
    leadership.resign().await.expect("nothing is left to give up");
    other.close().await.unwrap();
    assert_eq!(first.leader().await.unwrap_err(), Error::NoLeader);
}

test_each_server!(a_holder_learns_that_its_key_is_deleted_or_its_lease_is_not_renewed);
async fn a_holder_learns_that_its_key_is_deleted_or_its_lease_is_not_renewed(server: &Path) {
    let member = member(server);
    let relay = Relay::start(&member.endpoint()).await;
    let session = Session::with_ttl(&client_of(&[relay.endpoint()]), 5).await.unwrap();
    let leadership = Election::new(&session, "e").campaign("first").await.unwrap();
    let locked = Mutex::new(&session, "m").lock().await.unwrap();
    let losses = async {
        tokio::select! { () = leadership.lost() => {}, () = locked.lost() => {} }
    };
    tokio::select! {
        () = losses => panic!("nothing is lost"),
        proclaimed = leadership.proclaim("second") => proclaimed.unwrap(),
    }
    client(&member).delete_range(Delete::key(leadership.key())).await.unwrap();
    in_time("the deletion is noticed", leadership.lost()).await;
    assert!(session.is_certain());
    relay.set(RelayMode::Silence);
    in_time("the expiry is noticed", locked.lost()).await;
    assert!(!session.is_certain());
}

test_each_server!(a_second_campaign_replaces_the_value);
async fn a_second_campaign_replaces_the_value(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let session = session(&client).await;
    let election = Election::new(&session, "e");
    let before = election.campaign("a").await.unwrap();
    let after = election.campaign("b").await.unwrap();
    assert_eq!(before.create_revision(), after.create_revision());
    assert_eq!(election.leader().await.unwrap().value, "b");
}

/// Adds one to a counter, as a transaction of the given isolation.
async fn increment(client: &Client, isolation: Isolation) {
    let counted = transact(client, isolation, async |stm: &mut Stm| {
        let text = stm.get("counter").await?.unwrap_or_default();
        let count: u32 = std::str::from_utf8(&text).unwrap().parse().unwrap_or(0);
        stm.put("counter", (count + 1).to_string());
        Ok::<_, retcd_client::Error>(())
    });
    assert!(counted.await.unwrap().response.succeeded);
}

test_each_server!(multi_thread no_increment_is_lost);
async fn no_increment_is_lost(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let levels =
        [Isolation::SerializableSnapshot, Isolation::Serializable, Isolation::RepeatableReads];
    let mut tasks = JoinSet::new();
    for isolation in levels {
        let client = client.clone();
        tasks.spawn(async move {
            for _ in 0..10 {
                increment(&client, isolation).await;
            }
        });
    }
    timeout(TIMEOUT, tasks.join_all()).await.expect("one transaction always commits");
    assert_eq!(under(&client, "counter").await.kvs[0].value, "30");
}

/// Reads `x`, lets another client write `x` and `y`, reads `y`: what is seen in the first run, and how many runs it
/// takes.
async fn interrupted(client: &Client, isolation: Isolation) -> (String, usize) {
    put(client, "x", "old").await;
    put(client, "y", "old").await;
    let (runs, seen) = (Cell::new(0), Cell::new(String::new()));
    let done = transact(client, isolation, async |stm: &mut Stm| {
        runs.update(|runs| runs + 1);
        stm.get("x").await?;
        if runs.get() == 1 {
            put(client, "x", "new").await;
            put(client, "y", "new").await;
        }
        let y = stm.get("y").await?.unwrap();
        if runs.get() == 1 {
            seen.set(String::from_utf8(y.to_vec()).unwrap());
        }
        assert_eq!(stm.get("y").await?, Some(y), "reading again gives the same");
        stm.put("z", "done");
        Ok::<_, retcd_client::Error>(())
    });
    done.await.unwrap();
    (seen.take(), runs.get())
}

test_each_server!(isolation_levels_differ_in_what_they_see_and_check);
async fn isolation_levels_differ_in_what_they_see_and_check(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let expected = [
        (Isolation::SerializableSnapshot, "old", 2),
        (Isolation::Serializable, "old", 2),
        (Isolation::RepeatableReads, "new", 2),
        (Isolation::ReadCommitted, "new", 1),
    ];
    for (isolation, seen, runs) in expected {
        assert_eq!(interrupted(&client, isolation).await, (seen.to_owned(), runs), "{isolation:?}");
    }
}

test_each_server!(only_snapshot_isolation_minds_blind_writes);
async fn only_snapshot_isolation_minds_blind_writes(server: &Path) {
    let member = member(server);
    let client = client(&member);
    for (isolation, expected) in
        [(Isolation::SerializableSnapshot, 2), (Isolation::Serializable, 1)]
    {
        let runs = Cell::new(0);
        let done = transact(&client, isolation, async |stm: &mut Stm| {
            runs.update(|runs| runs + 1);
            stm.get("read").await?;
            if runs.get() == 1 {
                put(&client, "written", "by another").await;
            }
            stm.put("written", "by us");
            Ok::<_, retcd_client::Error>(())
        });
        done.await.unwrap();
        assert_eq!(runs.get(), expected, "{isolation:?}");
    }
}

test_each_server!(a_transaction_starts_over_when_its_snapshot_is_compacted);
async fn a_transaction_starts_over_when_its_snapshot_is_compacted(server: &Path) {
    let member = member(server);
    let client = client(&member);
    put(&client, "x", "1").await;
    let runs = Cell::new(0);
    let done = transact(&client, Isolation::Serializable, async |stm: &mut Stm| {
        runs.update(|runs| runs + 1);
        stm.get("x").await?;
        if runs.get() == 1 {
            let revision = put(&client, "y", "1").await;
            client.compact(CompactionRequest { revision, physical: true }).await?;
        }
        let y = stm.get("y").await?;
        stm.delete("x");
        assert_eq!(stm.get("x").await?, None, "writes are seen by later reads");
        assert_ne!(stm.revision("y").await?, 0);
        Ok::<_, retcd_client::Error>(y)
    });
    assert_eq!(done.await.unwrap().value.unwrap(), "1");
    assert_eq!(runs.get(), 2);
    assert_eq!(under(&client, "x").await.count, 0);
}

test_each_server!(a_failing_body_writes_nothing);
async fn a_failing_body_writes_nothing(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let refused = transact(&client, Isolation::default(), async |stm: &mut Stm| {
        stm.put("x", "1");
        Err::<(), _>(retcd_client::Error::NoEndpoints)
    });
    assert_eq!(refused.await.unwrap_err(), retcd_client::Error::NoEndpoints);
    assert_eq!(under(&client, "x").await.count, 0);
}
