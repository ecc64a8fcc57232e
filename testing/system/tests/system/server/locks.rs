//! The lock service (`v3lockpb.Lock`), called directly by gRPC clients.

use std::time::Duration;

use bytes::Bytes;
use retcd_api::etcdserverpb::compare::{CompareResult, TargetUnion};
use retcd_api::etcdserverpb::response_op::Response;
use retcd_api::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest, TxnResponse,
};
use retcd_api::v3lockpb::lock_client::LockClient;
use retcd_api::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use retcd_client::{Client, Txn, compare};
use retcd_testkit::fixture::assert_status;
use retcd_testkit::wait::in_time;
use retcd_testkit::{TIMEOUT, skip};
use tokio::task::{AbortHandle, JoinHandle, JoinSet};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::fixture::{Fixture, is_ours, revision};

async fn locks(fixture: &Fixture) -> LockClient<Channel> {
    LockClient::new(fixture.connect().await)
}

async fn lock(
    locks: &mut LockClient<Channel>,
    name: &'static str,
    lease: i64,
) -> Result<LockResponse, Status> {
    let request = LockRequest { name: name.into(), lease };
    in_time(locks.lock(request)).await.map(tonic::Response::into_inner)
}

async fn unlock(locks: &mut LockClient<Channel>, key: &str) -> i64 {
    let request = UnlockRequest { key: key.to_owned().into() };
    let response = in_time(locks.unlock(request)).await.expect("an unlock always succeeds");
    revision(response.into_inner().header)
}

/// Requests a lock that is held, and waits until its key is the `position`th in the queue.
async fn start_waiting(
    fixture: &Fixture,
    name: &'static str,
    lease: i64,
    position: usize,
) -> JoinHandle<Result<LockResponse, Status>> {
    let mut locks = locks(fixture).await;
    let waiting = tokio::spawn(async move { lock(&mut locks, name, lease).await });
    fixture.queue_with_len(&format!("{name}/"), position).await;
    waiting
}

#[tokio::test]
async fn a_free_lock_is_acquired_at_once_and_again_by_the_same_lease() {
    let fixture = Fixture::start().await;
    let mut locks = locks(&fixture).await;
    let lease = fixture.lease().await;
    let before = fixture.write().await;
    let held = lock(&mut locks, "m", lease).await.expect("the lock is free");
    assert_eq!(held.key, format!("m/{lease:x}"));
    assert_eq!(
        revision(held.header),
        before + 1,
        "the revision of the transaction that created the key"
    );
    let queue = fixture.queue("m/").await;
    assert_eq!((queue.len(), queue[0].lease, queue[0].value.len()), (1, lease, 0));

    let again = lock(&mut locks, "m", lease).await.expect("the lease holds the lock");
    assert_eq!(again.key, held.key);
    let created = fixture.queue("m/").await[0].create_revision;
    assert_eq!(created, before + 1, "the second call takes the key over");
    unlock(&mut locks, &format!("m/{lease:x}")).await;
    assert_eq!(fixture.queue("m/").await, []);
}

#[tokio::test]
async fn the_key_of_a_negative_lease_id_has_a_minus_sign() {
    let fixture = Fixture::start().await;
    fixture.client.grant_lease_with_id(-9, 600).await.expect("any id can be requested");
    let held = lock(&mut locks(&fixture).await, "m", -9).await.expect("the lock is free");
    assert_eq!(held.key, "m/-9");
}

#[tokio::test]
async fn waiters_acquire_the_lock_in_order() {
    let fixture = Fixture::start().await;
    let first = fixture.lease().await;
    let mut locks = locks(&fixture).await;
    let mut held = lock(&mut locks, "m", first).await.expect("the lock is free");
    let mut waiting = Vec::new();
    for position in 2..6 {
        let lease = fixture.lease().await;
        waiting.push((lease, start_waiting(&fixture, "m", lease, position).await));
    }
    for (lease, next) in waiting {
        // Writes to other keys wake no waiter.
        fixture.write().await;
        assert!(!next.is_finished(), "the lock is held");
        let key = String::from_utf8(held.key.to_vec()).expect("names and numbers");
        let unlocked = unlock(&mut locks, &key).await;
        let acquired = in_time(next).await.expect("no panic").expect("the lock is free now");
        assert_eq!(acquired.key, format!("m/{lease:x}"));
        let (acquired_at, held_at) = (revision(acquired.header), revision(held.header));
        assert!(acquired_at >= unlocked && acquired_at > held_at, "{acquired_at} after {held_at}");
        held = acquired;
    }
    assert_eq!(fixture.queue("m/").await.len(), 1);
}

#[tokio::test]
async fn a_cancelled_waiter_does_not_release_the_lock() {
    let fixture = Fixture::start().await;
    let mut locks = locks(&fixture).await;
    let first = fixture.lease().await;
    lock(&mut locks, "m", first).await.expect("the lock is free");
    let middle = fixture.lease().await;
    let (second, third) = (
        start_waiting(&fixture, "m", middle, 2).await,
        start_waiting(&fixture, "m", fixture.lease().await, 3).await,
    );
    second.abort();
    let queue = fixture.queue_with_len("m/", 2).await;
    assert!(
        queue.iter().all(|kv| kv.lease != middle),
        "cancelling the call deletes its key: {queue:?}"
    );
    fixture.write().await;
    assert!(!third.is_finished(), "the lock is held");
    unlock(&mut locks, &format!("m/{first:x}")).await;
    in_time(third).await.expect("no panic").expect("the lock is free now");
}

#[tokio::test]
async fn a_call_that_is_cancelled_at_once_leaves_no_key() {
    if !is_ours() {
        return skip("in etcd the key of such a call remains until its lease expires");
    }
    let fixture = Fixture::start().await;
    let mut first = locks(&fixture).await;
    lock(&mut first, "m", fixture.lease().await).await.expect("the lock is free");
    let locks = locks(&fixture).await;
    for _ in 0..50 {
        let mut locks = locks.clone();
        let lease = fixture.lease().await;
        let call = tokio::spawn(async move { lock(&mut locks, "m", lease).await });
        // The stream is reset at some point while the server handles the request.
        fixture.write().await;
        call.abort();
    }
    // Requests of different connections may arrive in another order, but each is followed by its reset.
    let last = fixture.lease().await;
    let mut locks = locks.clone();
    let waiting = tokio::spawn(async move { lock(&mut locks, "m", last).await });
    fixture.queue_when("m/", |queue| matches!(queue, [_, second] if second.lease == last)).await;
    assert!(!waiting.is_finished(), "the lock is held");
}

#[tokio::test]
async fn a_waiter_whose_lease_is_revoked_gets_an_error() {
    let fixture = Fixture::start().await;
    let mut locks = locks(&fixture).await;
    let first = fixture.lease().await;
    lock(&mut locks, "m", first).await.expect("the lock is free");
    let lost = fixture.lease().await;
    let waiting = start_waiting(&fixture, "m", lost, 2).await;
    fixture.client.lease_revoke(lost).await.expect("the lease is there");
    if !is_ours() {
        // etcd checks the lease only when the lock is free.
        unlock(&mut locks, &format!("m/{first:x}")).await;
    }
    assert_status(
        in_time(waiting).await.expect("no panic"),
        Code::Unknown,
        "mutex: session is expired",
    );
}

#[tokio::test]
async fn a_call_without_a_lease_gets_one_of_60_seconds() {
    let fixture = Fixture::start().await;
    let held = lock(&mut locks(&fixture).await, "m", 0).await.expect("the lock is free");
    let queue = fixture.queue("m/").await;
    let lease = queue[0].lease;
    assert_eq!(held.key, format!("m/{lease:x}"));
    let left = fixture.client.lease_time_to_live(lease, true).await.expect("the lease is there");
    assert_eq!((left.granted_ttl, &left.keys[..]), (60, &[held.key][..]));
}

#[tokio::test]
async fn a_lock_waits_for_all_keys_below_its_name() {
    let fixture = Fixture::start().await;
    let mut locks = locks(&fixture).await;
    let lease = fixture.lease().await;
    let held = lock(&mut locks, "", lease).await.expect("the lock is free");
    assert_eq!(held.key, format!("/{lease:x}"));

    lock(&mut locks, "a/b", lease).await.expect("the lock is free");
    let waiting = start_waiting(&fixture, "a", fixture.lease().await, 2).await;
    fixture.write().await;
    assert!(!waiting.is_finished(), "a/b/... begins with a/");
    unlock(&mut locks, &format!("a/b/{lease:x}")).await;
    in_time(waiting).await.expect("no panic").expect("the lock is free now");
    lock(&mut locks, "a/b", lease).await.expect("a/... is not below a/b/");
}

#[tokio::test]
async fn unlock_deletes_any_key() {
    let fixture = Fixture::start().await;
    let mut locks = locks(&fixture).await;
    let before = fixture.write().await;
    assert_eq!(unlock(&mut locks, "none").await, before);
    assert_eq!(unlock(&mut locks, "other").await, before + 1, "a key that is no lock");
    assert_eq!(fixture.queue("other").await, []);
    let refused = locks.unlock(UnlockRequest::default()).await;
    assert_status(refused, Code::Unknown, "etcdserver: key is not provided");
}

#[tokio::test]
async fn an_unknown_lease_is_refused() {
    let fixture = Fixture::start().await;
    let refused = lock(&mut locks(&fixture).await, "m", 7).await;
    assert_status(refused, Code::Unknown, "etcdserver: requested lease not found");
    assert_eq!(fixture.queue("m/").await, []);
}

#[tokio::test]
async fn waiters_survive_a_compaction() {
    if !is_ours() {
        return skip("in etcd a compaction between the read and the watch fails the call");
    }
    let fixture = Fixture::start().await;
    let mut locks = locks(&fixture).await;
    let first = fixture.lease().await;
    lock(&mut locks, "m", first).await.expect("the lock is free");
    let waiting = start_waiting(&fixture, "m", fixture.lease().await, 2).await;
    fixture.compact().await;
    assert!(!waiting.is_finished(), "the lock is held");
    unlock(&mut locks, &format!("m/{first:x}")).await;
    in_time(waiting).await.expect("no panic").expect("the lock is free now");
}

#[tokio::test]
async fn a_member_stops_without_waiting_for_lock_calls() {
    let mut fixture = Fixture::start().await;
    let mut locks = locks(&fixture).await;
    lock(&mut locks, "m", fixture.lease().await).await.expect("the lock is free");
    let waiting = start_waiting(&fixture, "m", fixture.lease().await, 2).await;
    fixture.member.process().terminate();
    in_time(waiting).await.expect("no panic").expect_err("the lock was not released");
    fixture.member.process().wait(TIMEOUT);
}

/// The number of locks, of clients that wait for each at the same time, and of acquisitions of each.
const LOCKS: usize = 20;
const WAITERS: usize = 4;
const ACQUISITIONS: usize = 50;
/// One holder out of this many crashes: it does not unlock, and its lease is no longer renewed.
const CRASH_PERIOD: usize = 10;
/// One attempt out of this many loses its lease while it waits.
const REVOKE_PERIOD: usize = 7;
/// The time to live of leases, in seconds.
const TTL: i64 = 3;
/// The time limit of the whole test, on a busy machine.
const TEST_TIMEOUT: Duration = Duration::from_mins(15);

/// What happened at one lock.
#[derive(Debug, Default)]
struct Counts {
    acquired: usize,
    /// Waiters that got an error, each because its lease had expired.
    refused: usize,
    /// Writes of crashed holders that are guarded by the lock's key, after the next holder had acquired it. All failed.
    late_writes: usize,
}

/// A finished call for a lock, with a lease that is still renewed.
struct Attempt {
    lease: i64,
    renewing: AbortHandle,
    result: Result<LockResponse, Status>,
}

/// The holder of a lock.
struct Holder {
    attempt: Attempt,
    key: Bytes,
    create_revision: i64,
}

#[tokio::test]
async fn a_thousand_contended_acquisitions_never_have_two_holders() {
    let fixture = Fixture::start().await;
    let mut tasks = JoinSet::new();
    for number in 0..LOCKS {
        let (client, locks) = (fixture.client.clone(), locks(&fixture).await);
        tasks.spawn(contend(client, locks, format!("lock-{number}")));
    }
    let counts =
        tokio::time::timeout(TEST_TIMEOUT, tasks.join_all()).await.expect("it happens in time");
    let sum = |count: fn(&Counts) -> usize| counts.iter().map(count).sum::<usize>();
    assert_eq!(sum(|counts| counts.acquired), LOCKS * ACQUISITIONS);
    assert_eq!(sum(|counts| counts.late_writes), LOCKS * (ACQUISITIONS / CRASH_PERIOD - 1));
    assert!(sum(|counts| counts.refused) > 0, "some waiters lost their leases");
}

/// Keeps several clients waiting for one lock until it has been acquired often enough.
async fn contend(client: Client, locks: LockClient<Channel>, name: String) -> Counts {
    let mut counts = Counts::default();
    let mut crashed: Option<Holder> = None;
    let mut waiting = JoinSet::new();
    let mut attempts = 0;
    while counts.acquired < ACQUISITIONS {
        while waiting.len() < WAITERS {
            attempts += 1;
            let lease = client.grant_lease(TTL).await.expect("the member grants").id.0;
            waiting.spawn(acquire(client.clone(), locks.clone(), name.clone(), lease));
            if attempts % REVOKE_PERIOD == 0 {
                let key = Bytes::from(format!("{name}/{lease:x}"));
                while !succeeds(&client, Txn::new().when(exists(&key)).into_request()).await {}
                client.lease_revoke(lease).await.expect("the lease is there");
            }
        }
        let attempt = waiting.join_next().await.expect("there are waiters").expect("no panic");
        let Some(holder) = verify_holder(&client, &name, attempt, &mut counts).await else {
            continue;
        };
        counts.acquired += 1;
        if let Some(crashed) = crashed.take() {
            // The crashed holder resumes and still believes that it holds the lock.
            let late = Txn::new().when(holds(&crashed.key, crashed.create_revision));
            let late = late.put(put(format!("{name}-written"), "late", 0)).into_request();
            assert!(!succeeds(&client, late).await, "a crashed holder has written to {name}");
            counts.late_writes += 1;
        }
        if counts.acquired % CRASH_PERIOD == 0 {
            holder.attempt.renewing.abort();
            crashed = Some(holder);
        } else {
            release(&client, locks.clone(), &name, holder).await;
        }
    }
    counts
}

/// Calls `Lock` with a lease that is renewed meanwhile.
async fn acquire(
    client: Client,
    mut locks: LockClient<Channel>,
    name: String,
    lease: i64,
) -> Attempt {
    let mut renewals = client.lease_keep_alive(lease);
    let renewing = tokio::spawn(async move { while let Ok(Some(_)) = renewals.next().await {} });
    let result = locks.lock(LockRequest { name: name.into(), lease }).await;
    let result = result.map(tonic::Response::into_inner);
    Attempt { lease, renewing: renewing.abort_handle(), result }
}

/// Checks that there is no other holder: each holder creates the same marker key, with its lease. Returns `None` when
/// the lock was not acquired, or the lease has expired since; any other reason fails the test.
async fn verify_holder(
    client: &Client,
    name: &str,
    attempt: Attempt,
    counts: &mut Counts,
) -> Option<Holder> {
    let key = match &attempt.result {
        Ok(held) => held.key.clone(),
        Err(refusal) => {
            assert!(
                is_expired(client, attempt.lease).await,
                "refused with a live lease: {refusal}"
            );
            counts.refused += 1;
            return None;
        }
    };
    let marker = format!("{name}-holder");
    let is_missing = compare(marker.clone(), CompareResult::Equal, TargetUnion::CreateRevision(0));
    let put_marker = put(marker, "", attempt.lease);
    let own = RangeRequest { key: key.clone(), ..Default::default() };
    let txn = Txn::new().when(exists(&key)).when(is_missing).put(put_marker).range(own.clone());
    let reply = run_txn(client, txn.otherwise().range(own).into_request()).await?;
    let found = reply.responses.iter().find_map(|op| match &op.response {
        Some(Response::ResponseRange(found)) => found.kvs.first(),
        _ => None,
    });
    let Some(own) = found else {
        assert!(is_expired(client, attempt.lease).await, "the key of a live holder is gone");
        return None;
    };
    assert!(reply.succeeded, "two holders of {name} with live leases");
    let create_revision = own.create_revision;
    Some(Holder { attempt, key, create_revision })
}

/// Deletes the marker key, and unlocks.
async fn release(client: &Client, mut locks: LockClient<Channel>, name: &str, holder: Holder) {
    let key = format!("{name}-holder").into();
    let marker = DeleteRangeRequest { key, ..Default::default() };
    let still_holds = holds(&holder.key, holder.create_revision);
    succeeds(client, Txn::new().when(still_holds).delete_range(marker).into_request()).await;
    locks.unlock(UnlockRequest { key: holder.key }).await.expect("an unlock always succeeds");
    holder.attempt.renewing.abort();
    // On a slow machine the lease may have expired already.
    let _ = client.lease_revoke(holder.attempt.lease).await;
}

fn holds(key: &Bytes, create_revision: i64) -> Compare {
    let own = TargetUnion::CreateRevision(create_revision);
    compare(key.clone(), CompareResult::Equal, own)
}

fn put(key: String, value: &'static str, lease: i64) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() }
}

fn exists(key: &Bytes) -> Compare {
    compare(key.clone(), CompareResult::Greater, TargetUnion::CreateRevision(0))
}

/// Runs a transaction. Returns `None` if a lease that it names has expired.
async fn run_txn(client: &Client, request: TxnRequest) -> Option<TxnResponse> {
    match client.txn(request).await {
        Ok(reply) => Some(reply),
        Err(error) => {
            assert_eq!(error.to_string(), "etcdserver: requested lease not found");
            None
        }
    }
}

/// Runs a transaction, and returns whether it succeeded.
async fn succeeds(client: &Client, request: TxnRequest) -> bool {
    run_txn(client, request).await.is_some_and(|reply| reply.succeeded)
}

async fn is_expired(client: &Client, lease: i64) -> bool {
    client.lease_time_to_live(lease, false).await.expect("the member serves").ttl < 0
}
