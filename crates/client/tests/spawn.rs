//! Every public future compiles inside `tokio::spawn`, with borrowed and with owned arguments.
//!
//! The compiler checks these calls; none of them runs. They are written as `Type::method(…)`, so
//! that the test at the end can tell which are missing.

#![allow(dead_code, reason = "the calls are only compiled")]
#![allow(clippy::needless_borrows_for_generic_args, reason = "the borrows are under test")]
#![allow(clippy::unwrap_used, clippy::large_futures, reason = "this is a test")]

use std::borrow::Cow;
use std::path::Path;
use std::time::Duration;

use retcd_client::api::etcdserverpb::CompactionRequest;
use retcd_client::api::health::{HealthCheckRequest, health_client::HealthClient};
use retcd_client::concurrency::{
    DoubleBarrier, Election, Entered, Leadership, Locked, Mutex, Observer, PriorityQueue, Queue,
    RwMutex, Session, Stm, transact,
};
use retcd_client::json::JsonWatch;
use retcd_client::naming::{
    EndpointWatch, Endpoints, Registration, Resolver, ServiceChannel, resolve, resolve_with,
};
use retcd_client::{
    CachedMirror, Client, Compact, Delete, DeleteRangeRequest, Error, Get, Inspection, KeepAlive,
    LeaderStream, LeaseId, Leasing, Mirror, MirrorChanges, Put, PutRequest, RangePages,
    RangeRequest, RangeStream, Snapshot, Subscription, Txn, TxnRequest, Watch, WatchCreateRequest,
    Watcher, srv_endpoints,
};

/// Spawns one task for each call. The task owns what the arguments borrow.
macro_rules! spawn {
    ($($call:expr;)*) => { $(tokio::spawn(async { $call.await });)* };
}

fn any<T>() -> T {
    unreachable!("the calls are only compiled")
}

/// Repeats `spawn!` for each kind of argument, which the calls write as `$name!()`.
macro_rules! spawn_with {
    ($name:ident in [$($argument:expr),*] $calls:tt) => {
        $({
            macro_rules! $name { () => { $argument }; }
            spawn! $calls
        })*
    };
}

fn bytes_arguments() {
    spawn_with!(bytes in [
        any::<String>(),
        &any::<String>(),
        any::<String>().as_str(),
        any::<Vec<u8>>().as_slice(),
        Cow::from(&any::<String>())
    ] {
        CachedMirror::start(&any(), bytes!());
        Client::campaign(&any(), bytes!(), any::<LeaseId>(), bytes!());
        Client::get_json::<Vec<String>>(&any(), bytes!());
        Client::leader(&any(), bytes!());
        Client::lock(&any(), bytes!(), any::<i64>());
        Client::proclaim(&any(), any(), bytes!());
        Client::put_json(&any(), bytes!(), &[any::<String>().as_str()][..]);
        Client::unlock(&any(), bytes!());
        Election::campaign(&any(), bytes!());
        Leadership::proclaim(&any(), bytes!());
        Leasing::get(&any(), bytes!());
        Leasing::start(&any(), bytes!(), any::<Duration>());
        Mirror::new(&any(), bytes!());
        PriorityQueue::enqueue(&any(), bytes!(), any());
        Queue::enqueue(&any(), bytes!());
        Stm::get(&mut any(), bytes!());
        Stm::revision(&mut any(), bytes!());
    });
}

fn text_arguments() {
    spawn_with!(text in [any::<String>(), &any::<String>(), any::<String>().as_str()] {
        Endpoints::add(&any(), text!(), any(), any::<LeaseId>());
        Endpoints::delete(&any(), text!());
    });
    spawn_with!(urls in [
        any::<Vec<String>>(),
        &any::<Vec<String>>(),
        [any::<String>().as_str()],
        any::<String>().split(','),
        any::<Vec<String>>().iter().map(String::as_str),
        any::<Vec<String>>().iter().map(|host| format!("http://{host}"))
    ] {
        Client::add_member(&any(), urls!(), any());
        Client::add_observer(&any(), urls!());
    });
}

fn requests() {
    spawn_with!(get in [any::<Get>(), any::<RangeRequest>()] {
        Client::range(&any(), get!());
        Client::range_stream(&any(), get!());
        Leasing::range(&any(), get!());
    });
    spawn_with!(put in [any::<Put>(), any::<PutRequest>()] {
        Client::put(&any(), put!());
        Leasing::put(&any(), put!());
    });
    spawn_with!(delete in [any::<Delete>(), any::<DeleteRangeRequest>()] {
        Client::delete_range(&any(), delete!());
        Leasing::delete_range(&any(), delete!());
    });
    spawn_with!(txn in [any::<Txn>(), any::<TxnRequest>()] {
        Client::txn(&any(), txn!());
        Leasing::txn(&any(), txn!());
    });
    spawn_with!(compact in [any::<Compact>(), any::<CompactionRequest>()] {
        Client::compact(&any(), compact!());
    });
    spawn_with!(watch in [any::<Watch>(), any::<WatchCreateRequest>()] {
        Client::watch(&any(), watch!());
        Watcher::create(&mut any(), watch!());
    });
}

fn leases() {
    spawn_with!(ttl in [any::<i64>(), any::<Duration>()] {
        Client::grant_lease(&any(), ttl!());
        Client::grant_lease_with_id(&any(), any::<LeaseId>(), ttl!());
        Endpoints::register(&any(), any(), ttl!());
        Session::with_ttl(&any(), ttl!());
    });
    spawn_with!(id in [any::<i64>(), any::<LeaseId>()] {
        Client::lease_keep_alive_once(&any(), id!());
        Client::lease_revoke(&any(), id!());
        Client::lease_time_to_live(&any(), id!(), any());
    });
}

fn transactions(owned: String, borrowed: String) {
    tokio::spawn(async move {
        let body = async |stm: &mut Stm| stm.get("key").await;
        transact(&any(), any(), body).await
    });
    tokio::spawn(async move {
        let body = async move |stm: &mut Stm| stm.get(&owned).await;
        transact(&any(), any(), body).await
    });
    tokio::spawn(async move {
        let key = borrowed.as_str();
        let body = async |stm: &mut Stm| {
            let value = stm.get(key).await?;
            stm.put(&borrowed, value.unwrap_or_default());
            Ok::<_, Error>(())
        };
        transact(&any(), any(), body).await
    });
}

fn plain_arguments() {
    spawn! {
        CachedMirror::reached(&any(), any());
        Client::alarm_disarm(&any(), any());
        Client::alarm_list(&any());
        Client::auth_disable(&any(), any());
        Client::auth_enable(&any(), any());
        Client::auth_status(&any(), any());
        Client::authenticate(&any(), any());
        Client::call_encoded(&any(), any(), &any::<Vec<u8>>(), any());
        Client::defragment(&any());
        Client::shutdown(&any());
        Client::downgrade(&any(), any(), &any::<String>());
        Client::hash_kv(&any(), any());
        Client::join_token(&any(), any());
        Client::leader_lost(&any());
        Client::lease_leases(&any());
        Client::lease_renew(&any(), any());
        Client::lease_renew_alone(&any(), any());
        Client::log_in_now(&any());
        Client::member_promote(&any(), any());
        Client::member_remove(&any(), any());
        Client::member_update(&any(), any(), any());
        Client::members(&any(), any());
        Client::move_leader(&any(), any());
        Client::resign(&any(), any());
        Client::role_add(&any(), any());
        Client::role_delete(&any(), any());
        Client::role_get(&any(), any());
        Client::role_grant_permission(&any(), any());
        Client::role_list(&any(), any());
        Client::role_revoke_permission(&any(), any());
        Client::set_limit(&any(), any());
        Client::snapshot(&any());
        Client::status(&any());
        Client::stream_encoded(&any(), any(), &any::<Vec<u8>>());
        Client::sync_endpoints(&any());
        Client::user_add(&any(), any());
        Client::user_change_password(&any(), any());
        Client::user_delete(&any(), any());
        Client::user_get(&any(), any());
        Client::user_grant_role(&any(), any());
        Client::user_list(&any(), any());
        Client::user_revoke_role(&any(), any());
        DoubleBarrier::enter(&any());
        Election::leader(&any());
        EndpointWatch::next(&mut any());
        Endpoints::list(&any());
        Endpoints::update(&any(), any());
        Endpoints::watch(&any());
        Entered::leave(any());
        HealthClient::new(any::<ServiceChannel>()).check(any::<HealthCheckRequest>());
        Inspection::children(&any(), any());
        Inspection::conditions(&any(), any());
        Inspection::decode(&any(), any());
        Inspection::history(&any(), any());
        Inspection::changes(&any(), any());
        Client::has_reliable_progress(&any());
        Inspection::kinds(&any());
        Inspection::limits(&any());
        Inspection::locks(&any(), any());
        Inspection::migration(&any());
        Inspection::overview(&any(), any());
        Inspection::rules(&any());
        Inspection::search(&any(), any());
        Inspection::usage(&any(), any());
        JsonWatch::next(&mut any::<JsonWatch<Vec<String>>>());
        KeepAlive::next(&mut any());
        LeaderStream::next(&mut any());
        Leadership::lost(&any());
        Leadership::resign(any());
        Leasing::close(&any());
        Locked::lost(&any());
        Locked::unlock(any());
        Mirror::changes(&any());
        MirrorChanges::next(&mut any());
        Mutex::lock(&any());
        Mutex::try_lock(&any());
        Observer::next(&mut any());
        PriorityQueue::dequeue(&any());
        Queue::dequeue(&any());
        RangePages::next(&mut any());
        RangePages::next_with(&mut any(), &any());
        Client::range_bounded(&any(), any());
        RangeStream::collect(any());
        RangeStream::next(&mut any());
        Registration::deregister(any());
        Resolver::resolve(any());
        RwMutex::read(&any());
        RwMutex::write(&any());
        Session::close(&any());
        Session::done(&any());
        Session::orphan(&any());
        Session::start(&any());
        Snapshot::next(&mut any());
        Subscription::created(&mut any());
        JsonWatch::created(&mut any::<JsonWatch<String>>());
        Subscription::next(&mut any());
        Subscription::next_or_progress(&mut any());
        Watcher::cancel(&mut any(), any());
        Watcher::next(&mut any());
        Watcher::request_progress(&mut any());
        resolve(&any(), &any::<String>());
        srv_endpoints(&any::<String>(), &any::<String>());
        resolve_with(&any(), &any::<String>(), |endpoint| endpoint.addr.parse().ok());
    }
}

/// Also checks the crate `retcd`, which has a file like this one.
#[test]
fn every_public_future_is_spawned() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for (sources, test) in
        [("client/src", "client/tests/spawn.rs"), ("embed/src", "embed/tests/embedded/spawn.rs")]
    {
        let calls = std::fs::read_to_string(crates.join(test)).unwrap();
        let mut futures = public_futures(&crates.join(sources));
        assert!(futures.len() > 10, "{sources} has only {futures:?}");
        futures.retain(|name| {
            ["(", "::<"].iter().all(|end| !calls.contains(&format!(" {name}{end}")))
        });
        assert!(futures.is_empty(), "add calls of {futures:?} to crates/{test}");
    }
}

/// The public functions under `path` that return a future, as `function` or `Type::method`.
fn public_futures(path: &Path) -> Vec<String> {
    if path.is_dir() {
        let entries = std::fs::read_dir(path).unwrap();
        return entries.flat_map(|entry| public_futures(&entry.unwrap().path())).collect();
    }
    // This module is hidden from the API. It is generic, so its caller decides what is `Send`.
    if path.ends_with("concurrency/queue_requests.rs") {
        return Vec::new();
    }
    let source = std::fs::read_to_string(path).unwrap();
    let (mut futures, mut owner, mut rest) = (Vec::new(), "", source.as_str());
    while let Some((line, next)) = rest.split_once('\n') {
        let (item, code) = (std::mem::replace(&mut rest, next), line.trim_start());
        let head = item.split(['{', ';']).next().unwrap();
        if code.starts_with("impl ") || code.starts_with("impl<") {
            owner =
                identifier(head.split("where").next().unwrap().split_whitespace().last().unwrap());
        } else if code.starts_with("pub async fn $") {
            // The macro `calls!` declares a method for each row `Retry name(Request) -> …`.
            let rows = next.split_once("\ncalls! {").expect("a macro that this test knows").1;
            let rows = rows.lines().filter(|row| !row.contains("//"));
            let names = rows.filter_map(|row| row.split_once('(')?.0.rsplit(' ').next());
            futures.extend(names.map(|name| format!("{owner}::{name}")));
        } else if code.starts_with("pub ") && returns_future(head) && code.contains(" fn ") {
            let name = identifier(code.split_once(" fn ").unwrap().1);
            futures.push(if code == line { name.to_owned() } else { format!("{owner}::{name}") });
        }
    }
    futures
}

fn returns_future(signature: &str) -> bool {
    let result = signature.split("where").next().unwrap().rsplit_once(") -> ");
    signature.contains("async fn ") || result.is_some_and(|(_, result)| result.contains("Future"))
}

/// The identifier that `text` starts with.
fn identifier(text: &str) -> &str {
    text.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next().unwrap()
}
