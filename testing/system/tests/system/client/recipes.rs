//! Locks, barriers, queues, caches, namespaces, mirrors and watches against a real server.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use retcd_api::error::RpcError;
use retcd_client::concurrency::{
    DoubleBarrier, Election, Error, Isolation, Mutex, PriorityQueue, Queue, RwMutex, Session, Stm,
    transact,
};
use retcd_client::naming::{Endpoint, Endpoints};
use retcd_client::{Compact, Delete, Get, Leasing, Mirror, Put, Txn, Watch, key, keys_with_prefix};
use tokio::task::JoinSet;

use crate::client::fixture::{
    client, in_time, member, session, test_each_server, until_count, value,
};

test_each_server!(multi_thread writers_exclude_everybody_and_readers_only_writers);
async fn writers_exclude_everybody_and_readers_only_writers(server: &Path) {
    let member = member(server);
    let client = client(&member);
    // Readers count up, writers set the sign.
    let inside: &'static AtomicI64 = Box::leak(Box::new(AtomicI64::new(0)));
    let mut users = JoinSet::new();
    for user in 0..6 {
        let client = client.clone();
        users.spawn(async move {
            let session = session(&client).await;
            let lock = RwMutex::new(&session, "rw");
            for _ in 0..5 {
                if user % 3 == 0 {
                    let locked = lock.write().await.unwrap();
                    assert_eq!(inside.swap(-1, Ordering::SeqCst), 0, "a writer is alone");
                    let check = Txn::new().when(locked.is_owner());
                    assert!(client.txn(check).await.unwrap().succeeded);
                    assert_eq!(inside.swap(0, Ordering::SeqCst), -1);
                    locked.unlock().await.unwrap();
                } else {
                    let locked = lock.read().await.unwrap();
                    assert!(inside.fetch_add(1, Ordering::SeqCst) >= 0, "no writer is there");
                    let check = Txn::new().when(locked.is_owner());
                    assert!(client.txn(check).await.unwrap().succeeded);
                    assert!(inside.fetch_sub(1, Ordering::SeqCst) > 0);
                    locked.unlock().await.unwrap();
                }
            }
        });
    }
    in_time("everybody gets a turn", users.join_all()).await;
    assert_eq!(client.range(Get::prefix("rw/")).await.unwrap().count, 0);
}

test_each_server!(readers_share_and_a_waiting_writer_comes_before_later_readers);
async fn readers_share_and_a_waiting_writer_comes_before_later_readers(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let session = session(&client).await;
    let lock = RwMutex::new(&session, "rw");
    let one = lock.read().await.unwrap();
    let two = in_time("a second reader", lock.read()).await.unwrap();
    let writing = tokio::spawn({
        let lock = lock.clone();
        async move { lock.write().await }
    });
    until_count(&client, "rw/", 3).await;
    let late = tokio::spawn({
        let lock = lock.clone();
        async move { lock.read().await }
    });
    until_count(&client, "rw/", 4).await;
    one.unlock().await.unwrap();
    two.unlock().await.unwrap();
    let written = in_time("the writer", writing).await.unwrap().unwrap();
    assert_eq!(client.range(Get::prefix("rw/")).await.unwrap().count, 2, "the reader waits");
    assert!(!late.is_finished());
    written.unlock().await.unwrap();
    let late = in_time("the late reader", late).await.unwrap().unwrap();
    late.unlock().await.unwrap();
}

test_each_server!(a_barrier_opens_for_as_many_as_it_waits_for);
async fn a_barrier_opens_for_as_many_as_it_waits_for(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let barrier = async || {
        let session = session(&client).await;
        DoubleBarrier::new(&session, "b", 3)
    };
    let mut entering = JoinSet::new();
    for _ in 0..2 {
        let barrier = barrier().await;
        entering.spawn(async move { barrier.enter().await });
    }
    until_count(&client, "b/waiters", 2).await;
    assert_eq!(client.range(Get::key("b/ready")).await.unwrap().count, 0);
    let third = in_time("the last one opens it", barrier().await.enter()).await.unwrap();
    let first_two = in_time("all enter", entering.join_all()).await;
    let fourth = barrier().await.enter().await.unwrap_err();
    assert_eq!(fourth, Error::TooManyClients);

    let mut leaving = JoinSet::new();
    for entered in first_two {
        leaving.spawn(entered.unwrap().leave());
    }
    // The first waits for the last, who is still within.
    until_count(&client, "b/waiters", 2).await;
    assert!(leaving.try_join_next().is_none());
    in_time("leaving", third.leave()).await.unwrap();
    for left in in_time("all leave", leaving.join_all()).await {
        left.unwrap();
    }
    assert_eq!(client.range(Get::prefix("b/")).await.unwrap().count, 0, "and it can be used again");
}

test_each_server!(leaving_a_barrier_does_not_wait_for_the_next_round);
async fn leaving_a_barrier_does_not_wait_for_the_next_round(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let (fast, slow) = (session(&client).await, session(&client).await);
    let (fast, slow) = (DoubleBarrier::new(&fast, "b", 2), DoubleBarrier::new(&slow, "b", 2));
    let two_rounds = tokio::spawn(async move {
        fast.enter().await?.leave().await?;
        fast.enter().await
    });
    until_count(&client, "b/waiters", 1).await;
    let entered = in_time("the first round", slow.enter()).await.unwrap();

    // The slow worker deletes its key, and then stalls until the other one is in the next round.
    let mut leaving = Box::pin(entered.leave());
    let opened_at = client.range(Get::key("b/ready")).await.unwrap().kvs[0].mod_revision;
    let deletes = Watch::prefix("b/waiters").from_revision(opened_at).no_put();
    let mut deletes = client.watch(deletes).await;
    let left = tokio::select! {
        biased;
        _ = deletes.next() => None,
        left = &mut leaving => Some(left),
    };
    let puts = Watch::prefix("b/waiters").from_revision(opened_at).no_delete();
    in_time("the next round begins", client.watch(puts).await.next()).await.unwrap();

    match left {
        Some(left) => left.unwrap(),
        None => in_time("the first round ends", leaving).await.unwrap(),
    }
    let _entered = in_time("the second round", slow.enter()).await.unwrap();
    let _entered = two_rounds.await.unwrap().unwrap();
}

test_each_server!(a_spawned_transaction_borrows_and_is_repeated);
async fn a_spawned_transaction_borrows_and_is_repeated(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let transaction = async move {
        let (name, runs) = ("k".to_owned(), AtomicI64::new(0));
        let body = async |stm: &mut Stm| {
            let old = stm.get(name.as_str()).await?;
            if runs.fetch_add(1, Ordering::Relaxed) == 0 {
                client.put(Put::new(name.as_str(), "conflict")).await?;
            }
            stm.put(name.as_str(), "new");
            Ok::<_, retcd_client::Error>(old)
        };
        let committed = transact(&client, Isolation::default(), body).await.unwrap();
        assert_eq!((committed.value.unwrap(), runs.into_inner()), ("conflict".into(), 2));
    };
    in_time("the transaction", tokio::spawn(transaction)).await.unwrap();
}

test_each_server!(a_barrier_does_not_wait_for_a_session_that_has_expired);
async fn a_barrier_does_not_wait_for_a_session_that_has_expired(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let dying = Session::with_ttl(&client, 1).await.unwrap();
    let living = session(&client).await;
    let (one, other) = (DoubleBarrier::new(&dying, "b", 2), DoubleBarrier::new(&living, "b", 2));
    let both = async { tokio::join!(one.enter(), other.enter()) };
    let (one, other) = in_time("both enter", Box::pin(both)).await;
    let (one, other) = (one.unwrap(), other.unwrap());
    dying.orphan().await;
    in_time("the lease of the dead one ends", other.leave()).await.unwrap();
    drop(one);
}

test_each_server!(a_queue_keeps_the_order_and_gives_each_item_once);
async fn a_queue_keeps_the_order_and_gives_each_item_once(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let queue = Queue::new(&client, "q");
    for item in ["1", "2", "3"] {
        queue.enqueue(item).await.unwrap();
    }
    assert_eq!(queue.dequeue().await.unwrap(), "1");
    assert_eq!(queue.dequeue().await.unwrap(), "2");
    assert_eq!(queue.dequeue().await.unwrap(), "3");

    let mut takers = JoinSet::new();
    for _ in 0..4 {
        let queue = queue.clone();
        takers.spawn(async move {
            let mut taken = Vec::new();
            for _ in 0..5 {
                taken.push(queue.dequeue().await.unwrap());
            }
            taken
        });
    }
    for item in 0..20 {
        queue.enqueue(item.to_string()).await.unwrap();
    }
    let taken = in_time("all items are taken", takers.join_all()).await.concat();
    assert_eq!(taken.iter().collect::<BTreeSet<_>>().len(), 20, "none twice");
}

test_each_server!(a_priority_queue_gives_the_most_urgent_first);
async fn a_priority_queue_gives_the_most_urgent_first(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let queue = PriorityQueue::new(&client, "q");
    let waiting = tokio::spawn({
        let queue = queue.clone();
        async move { queue.dequeue().await }
    });
    queue.enqueue("alone", 7).await.unwrap();
    assert_eq!(in_time("the waiting one", waiting).await.unwrap().unwrap(), "alone");
    for (item, priority) in [("c", 500), ("a", 2), ("d", 65535), ("b", 2)] {
        queue.enqueue(item, priority).await.unwrap();
    }
    for expected in ["a", "b", "c", "d"] {
        assert_eq!(in_time("an item", queue.dequeue()).await.unwrap(), expected);
    }
    client.put(Put::new("q/00001/hello", "")).await.unwrap();
    let error = queue.enqueue("x", 1).await.unwrap_err();
    assert_eq!(error, Error::ForeignItem("q/00001/hello".into()));
}

test_each_server!(the_services_of_the_server_exclude_the_recipes);
async fn the_services_of_the_server_exclude_the_recipes(server: &Path) {
    let member = member(server);
    let client = client(&member).namespaced("ns/");
    let lease = client.grant_lease(Duration::from_secs(60)).await.unwrap().id;
    let locked = client.lock("m", lease).await.unwrap();
    assert_eq!(locked.key, format!("m/{lease:x}"));
    let session = session(&client).await;
    assert_eq!(Mutex::new(&session, "m").try_lock().await.unwrap_err(), Error::Locked);
    client.unlock(locked.key).await.unwrap();
    Mutex::new(&session, "m").try_lock().await.unwrap().unlock().await.unwrap();

    let none = client.leader("e").await.unwrap_err();
    assert_eq!(none.rpc(), Some(&RpcError::ElectionNoLeader));
    let leader = client.campaign("e", lease, "a").await.unwrap().leader.unwrap();
    assert_eq!((&leader.name[..], &leader.key[..2]), (&b"e"[..], &b"e/"[..]));
    let mut leaders = client.observe("e");
    assert_eq!(in_time("the leader", leaders.next()).await.unwrap().kv.unwrap().value, "a");
    client.proclaim(leader.clone(), "b").await.unwrap();
    assert_eq!(in_time("its new value", leaders.next()).await.unwrap().kv.unwrap().value, "b");
    let seen = Election::new(&session, "e").leader().await.unwrap();
    assert_eq!((seen.key, seen.value), (leader.key.clone(), "b".into()));
    client.resign(leader.clone()).await.unwrap();
    let late = client.proclaim(leader, "c").await.unwrap_err();
    assert_eq!(late.rpc(), Some(&RpcError::ElectionNotLeader));
}

test_each_server!(a_namespaced_client_sees_only_its_own_keys);
async fn a_namespaced_client_sees_only_its_own_keys(server: &Path) {
    let member = member(server);
    let outside = client(&member);
    let inside = outside.namespaced("a/").namespaced("b/");
    outside.put(Put::new("before", "")).await.unwrap();
    outside.put(Put::new("a/b0", "after")).await.unwrap();
    let mut changes = inside.watch(Watch::all()).await;
    changes.created().await.unwrap();

    inside.put(Put::new("k", "1")).await.unwrap();
    assert_eq!(value(&outside, "a/b/k").await, "1");
    let all = inside.range(Get::all()).await.unwrap();
    assert_eq!(all.kvs.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(), [b"k"]);
    let event = in_time("its event", changes.next()).await.unwrap().events.remove(0);
    assert_eq!(event.kv.unwrap().key, "k");

    let txn = Txn::new()
        .when(key("k").value_is("1"))
        .when(keys_with_prefix("none").is_absent())
        .put(Put::new("l", "2").prev_kv())
        .range(Get::key("k"));
    let reply = inside.txn(txn).await.unwrap();
    assert!(reply.succeeded);
    assert!(format!("{reply:?}").contains(r#"key: b"k""#), "{reply:?}");

    let lease = inside.grant_lease(Duration::from_secs(60)).await.unwrap().id;
    outside.put(Put::new("elsewhere", "").lease(lease)).await.unwrap();
    inside.put(Put::new("k", "3").lease(lease)).await.unwrap();
    assert_eq!(inside.lease_time_to_live(lease, true).await.unwrap().keys, ["k"]);

    let service = Endpoints::new(&inside, "s").unwrap();
    service.add("s/1", Endpoint::new("1:1"), 0).await.unwrap();
    assert_eq!(service.list().await.unwrap().keys().collect::<Vec<_>>(), ["s/1"]);
    let deleted = inside.delete_range(Delete::all().prev_kv()).await.unwrap();
    assert_eq!(
        deleted.prev_kvs.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(),
        [&b"k"[..], b"l", b"s/1"]
    );
    assert_eq!(outside.range(Get::all().keys_only()).await.unwrap().count, 3, "all others stay");
}

test_each_server!(a_mirror_has_all_keys_and_then_their_changes);
async fn a_mirror_has_all_keys_and_then_their_changes(server: &Path) {
    let member = member(server);
    let client = client(&member);
    for batch in 0..25 {
        let mut txn = Txn::new();
        for item in 0..100 {
            txn = txn.put(Put::new(format!("m/{:05}", batch * 100 + item), "1"));
        }
        client.txn(txn).await.unwrap();
    }
    client.put(Put::new("other", "")).await.unwrap();
    let mirror = Mirror::new(&client, "m/").await.unwrap();
    client.put(Put::new("m/00000", "2")).await.unwrap();
    client.delete_range(Delete::key("m/00001")).await.unwrap();
    let (mut base, mut keys) = (mirror.base(), Vec::new());
    while let Some(page) = base.next().await.unwrap() {
        assert!(page.kvs.iter().all(|kv| kv.value == "1"), "nothing newer");
        keys.extend(page.kvs.into_iter().map(|kv| kv.key));
    }
    assert_eq!(keys.len(), 2500);
    assert!(keys.is_sorted());
    let mut changes = mirror.changes().await;
    let first = in_time("a change", changes.next()).await.unwrap();
    assert_eq!(first.events[0].kv.as_ref().unwrap().mod_revision, mirror.revision() + 1);
    let end = client.range(Get::key("m/00000")).await.unwrap().header.unwrap().revision;
    client.compact(Compact::at(end).physical()).await.unwrap();
    let late = mirror.base().next().await.unwrap_err();
    assert_eq!(late.rpc(), Some(&RpcError::Compacted));
}

test_each_server!(a_cache_answers_from_memory_until_a_key_is_written);
async fn a_cache_answers_from_memory_until_a_key_is_written(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let one = Leasing::start(&client, "l/", 60).await.unwrap();
    let other = Leasing::start(&client, "l/", 60).await.unwrap();
    one.put(Put::new("k", "1")).await.unwrap();
    assert_eq!(one.get("k").await.unwrap().kvs[0].value, "1");
    assert_eq!(client.range(Get::key("l/k")).await.unwrap().count, 1, "it is owned");
    // A write past the cache, which programs must not do: it shows that the cache sends no request.
    client.put(Put::new("k", "unseen")).await.unwrap();
    assert_eq!(one.get("k").await.unwrap().kvs[0].value, "1", "from memory");
    one.put(Put::new("k", "2")).await.unwrap();
    let kv = one.get("k").await.unwrap().kvs.remove(0);
    assert_eq!((&kv.value[..], kv.version), (&b"2"[..], 3), "as the server has it");

    assert_eq!(other.get("k").await.unwrap().kvs[0].value, "2", "others may read");
    in_time("the owner gives way", other.put(Put::new("k", "3"))).await.unwrap();
    assert_eq!(one.get("k").await.unwrap().kvs[0].value, "3");
    one.delete_range(Delete::key("k")).await.unwrap();
    assert_eq!(other.get("k").await.unwrap().count, 0);

    one.get("absent").await.unwrap();
    let txn = Txn::new().when(key("absent").is_absent()).put(Put::new("absent", "no more"));
    assert!(in_time("the owner gives way", other.txn(txn)).await.unwrap().succeeded);
    assert_eq!(one.get("absent").await.unwrap().kvs[0].value, "no more");
    let deleted = in_time("all owners release the keys", other.delete_range(Delete::prefix("a")))
        .await
        .unwrap();
    assert_eq!(deleted.deleted, 1);
    one.close().await.unwrap();
    other.close().await.unwrap();
    assert_eq!(client.range(Get::prefix("l/")).await.unwrap().count, 0);
}

test_each_server!(multi_thread a_cache_is_never_stale);
async fn a_cache_is_never_stale(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let last: &'static AtomicI64 = Box::leak(Box::new(AtomicI64::new(0)));
    let writer = Leasing::start(&client, "l/", 60).await.unwrap();
    writer.put(Put::new("k", "0")).await.unwrap();
    let mut tasks = JoinSet::new();
    for _ in 0..3 {
        let cache = Leasing::start(&client, "l/", 60).await.unwrap();
        tasks.spawn(async move {
            loop {
                let before = last.load(Ordering::SeqCst);
                let kv = cache.get("k").await.unwrap().kvs.remove(0);
                let seen: i64 = std::str::from_utf8(&kv.value).unwrap().parse().unwrap();
                assert!(seen >= before, "saw {seen} after {before} had been written");
                if seen == 30 {
                    return;
                }
                tokio::task::yield_now().await;
            }
        });
    }
    for number in 1..=30 {
        in_time("a write", writer.put(Put::new("k", number.to_string()))).await.unwrap();
        last.store(number, Ordering::SeqCst);
        writer.get("k").await.unwrap();
    }
    in_time("everybody sees the last one", tasks.join_all()).await;
}

test_each_server!(a_cache_has_no_keys_whose_lease_may_end);
async fn a_cache_has_no_keys_whose_lease_may_end(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let cache = Leasing::start(&client, "l/", 60).await.unwrap();
    for is_own_write in [false, true] {
        let lease = client.grant_lease(Duration::from_secs(600)).await.unwrap();
        let put = Put::new("k", "v").lease(lease.id);
        if is_own_write {
            cache.get("k").await.unwrap();
            cache.put(put).await.unwrap();
        } else {
            client.put(put).await.unwrap();
        }
        assert_eq!(cache.get("k").await.unwrap().kvs.len(), 1);
        client.lease_revoke(lease.id).await.unwrap();
        assert_eq!(cache.get("k").await.unwrap().kvs, [], "own write: {is_own_write}");
    }
}

test_each_server!(a_read_that_was_given_up_blocks_no_writer);
async fn a_read_that_was_given_up_blocks_no_writer(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let reader = Leasing::start(&client, "l/", 60).await.unwrap();
    let writer = Leasing::start(&client, "l/", 60).await.unwrap();
    for number in 0..50 {
        let name = format!("k{number}");
        let given_up = Duration::from_micros(number * 40);
        let _ = tokio::time::timeout(given_up, reader.get(name.clone())).await;
        in_time("a write", writer.put(Put::new(name, "v"))).await.unwrap();
    }
}

test_each_server!(a_slow_reader_loses_nothing_and_delays_nobody);
async fn a_slow_reader_loses_nothing_and_delays_nobody(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let mut slow = client.watch(Watch::prefix("k")).await;
    let mut quick = client.watch(Watch::prefix("k")).await;
    slow.created().await.unwrap();
    quick.created().await.unwrap();
    // Far more than a queue holds, one revision each.
    let total = 1000;
    let mut seen_by_quick = 0;
    for number in 0..total {
        client.put(Put::new(format!("k{number}"), "")).await.unwrap();
        let reply = in_time("the quick one is not delayed", quick.next()).await.unwrap();
        seen_by_quick += reply.events.len();
    }
    assert_eq!(seen_by_quick, total);
    let mut revisions = Vec::new();
    while revisions.len() < total {
        let reply = in_time("the slow one gets it all", slow.next()).await.unwrap();
        revisions.extend(reply.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision));
    }
    let expected: Vec<i64> = (revisions[0]..).take(total).collect();
    assert_eq!(revisions, expected, "no gap, nothing twice, in order");

    // Progress comes once both have caught up.
    slow.request_progress();
    let progress = in_time("progress", slow.next_or_progress()).await.unwrap();
    assert!(progress.events.is_empty());
    let revision = progress.header.unwrap().revision;
    assert_eq!(revision, *revisions.last().unwrap());
}

test_each_server!(watches_of_one_client_end_independently);
async fn watches_of_one_client_end_independently(server: &Path) {
    let member = member(server);
    let client = client(&member);
    let first = client.put(Put::new("a", "1")).await.unwrap().header.unwrap().revision;
    client.put(Put::new("a", "2")).await.unwrap();
    let second = client.put(Put::new("a", "3")).await.unwrap().header.unwrap().revision;
    let mut lives = client.watch(Watch::key("a").from_revision(second)).await;
    client.compact(Compact::at(second).physical()).await.unwrap();
    let mut compacted = client.watch(Watch::key("a").from_revision(first)).await;
    let refused = in_time("the history is compacted", compacted.next()).await.unwrap_err();
    assert_eq!(refused.rpc(), Some(&RpcError::Compacted));
    let kv = in_time("the others go on", lives.next()).await.unwrap().events.remove(0).kv.unwrap();
    assert_eq!(kv.value, "3");
    drop(lives);
    drop(compacted);
    // The stream has ended with its last watch; another one begins.
    let mut later = client.watch(Watch::key("a")).await;
    in_time("another stream", later.created()).await.unwrap();
    let nothing = tokio::time::timeout(Duration::from_millis(1), later.next()).await;
    assert!(nothing.is_err());
    client.put(Put::new("a", "4")).await.unwrap();
    let kv = in_time("an event", later.next()).await.unwrap().events.remove(0).kv.unwrap();
    assert_eq!(kv.value, "4");
}
