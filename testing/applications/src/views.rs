//! Watches, mirrors, endpoint lists and election observers. All follow one counter for a whole run.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use retcd_client::api::etcdserverpb::compare::{CompareResult, TargetUnion};
use retcd_client::concurrency::{Election, Session};
use retcd_client::naming::{Endpoints, Update};
use retcd_client::{CachedMirror, Error, Put, RpcError, Txn, Watch, key};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use crate::oracle::{App, LIMIT, Oracle, Tick, number};

pub(crate) const COUNTER: &str = "app/config/counter";
/// A key that is never written.
pub(crate) const QUIET: &str = "app/quiet";
const INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn start(oracle: &Rc<Oracle>, apps: &[App]) -> anyhow::Result<()> {
    spawn_local(write_counter(oracle.clone()));
    for app in apps {
        let view = |rule| {
            let seen = Rc::new(Cell::new(0));
            spawn_local(check_age(oracle.clone(), rule, app.name.clone(), seen.clone()));
            seen
        };
        spawn_local(watch(oracle.clone(), app.clone(), COUNTER, view("a watch is not stale")));
        spawn_local(watch(oracle.clone(), app.clone(), QUIET, Rc::default()));

        let mirror = CachedMirror::start(&app.client, "app/config/").await;
        let refusal = mirror.as_ref().err();
        oracle.check("a mirror needs only its prefix", mirror.is_ok(), format_args!("{refusal:?}"));
        if let Ok(mirror) = mirror {
            let (seen, mut changes) = (view("a mirror is not stale"), mirror.changes());
            spawn_local(check_reached(oracle.clone(), app.name.clone(), mirror));
            spawn_local(async move {
                loop {
                    seen.set(number(&changes.next().await.kv.unwrap_or_default().value));
                }
            });
        }

        let mut endpoints = Endpoints::new(&app.client, "app/listed")?.watch().await?;
        let seen = view("an endpoint list is not stale");
        spawn_local(async move {
            loop {
                match endpoints.next().await.unwrap_or_default().pop() {
                    Some(Update::Add { endpoint, .. }) => {
                        seen.set(number(endpoint.addr.as_bytes()));
                    }
                    Some(Update::Delete { .. }) | None => sleep(INTERVAL).await,
                }
            }
        });

        let session = Session::start(&app.client).await?;
        let mut leaders = Election::new(&session, "app/observed").observe();
        let seen = view("an election observer is not stale");
        spawn_local(async move {
            loop {
                match leaders.next().await {
                    Ok(leader) => seen.set(number(&leader.value)),
                    Err(_) => sleep(INTERVAL).await,
                }
            }
        });
    }
    Ok(())
}

async fn write_counter(oracle: Rc<Oracle>) {
    for number in 1..u64::MAX {
        let text = format!("{number:09}");
        let write = Txn::new()
            .put(Put::new(COUNTER, &text))
            .put(Put::new("app/observed/leader", &text))
            .put(Put::new("app/listed/endpoint", format!(r#"{{"Addr":"{text}"}}"#)));
        // The condition keeps a delayed write from setting the counter back.
        let is_late = key(COUNTER).compare(CompareResult::Greater, TargetUnion::Value(text.into()));
        if let Ok(reply) = oracle.admin().txn(Txn::new().when(is_late).otherwise().txn(write)).await
        {
            let revision = reply.header.unwrap_or_default().revision;
            oracle.ticks.borrow_mut().push(Tick { number, revision, at: Instant::now() });
        }
        sleep(INTERVAL).await;
    }
}

async fn check_age(oracle: Rc<Oracle>, rule: &'static str, name: String, seen: Rc<Cell<u64>>) {
    oracle.require(&[rule]);
    sleep(LIMIT).await;
    let mut was_restoring = false;
    loop {
        sleep(2 * INTERVAL).await;
        if oracle.is_restoring.get() {
            was_restoring = true;
        } else if let Some(Tick { number, .. }) = oracle.tick_before(LIMIT) {
            let is_first = std::mem::take(&mut was_restoring);
            let rule = if is_first { "views reload after a restore" } else { rule };
            let seen = seen.get();
            oracle.check(rule, seen >= number, format_args!("{name}: {seen} instead of {number}"));
        }
    }
}

/// Waits until the mirror has reached an acknowledged write, which it must then show.
async fn check_reached(oracle: Rc<Oracle>, name: String, mirror: CachedMirror) {
    const RULE: &str = "a mirror shows the revision that it has reached";
    oracle.require(&[RULE]);
    loop {
        sleep(3 * INTERVAL).await;
        let Some(tick) = oracle.tick_before(Duration::ZERO) else { continue };
        let is_reached = timeout(LIMIT / 2, mirror.reached(tick.revision)).await.is_ok();
        if is_reached && !oracle.is_restoring.get() {
            let shown = number(&mirror.get(COUNTER).unwrap_or_default().value);
            oracle.check(
                RULE,
                shown >= tick.number,
                format_args!("{name}: {shown} < {}", tick.number),
            );
        }
    }
}

/// Follows a key. Only a restore may end the watch.
async fn watch(oracle: Rc<Oracle>, app: App, key: &'static str, seen: Rc<Cell<u64>>) {
    loop {
        let (mut changes, mut version) = (app.client.watch(Watch::key(key)).await, None);
        let error = loop {
            let events = match changes.next().await {
                Ok(reply) => reply.events,
                Err(error) => break error,
            };
            for kv in events.into_iter().filter_map(|event| event.kv) {
                let is_next = version.replace(kv.version).is_none_or(|last| kv.version == last + 1);
                oracle.check("a watch gets every event once", is_next, &app.name);
                seen.set(number(&kv.value));
            }
        };
        let detail = format!("{} on {key}: {error}", app.name);
        if error != Error::Rpc(RpcError::Compacted) {
            oracle.violation("another user's token or limit ends no watch", detail);
        } else if key == QUIET && oracle.is_old_etcd {
            oracle.log(format_args!("excused by the lack of progress: {detail}"));
        } else if !oracle.is_restoring.get() {
            oracle.violation("a watch that keeps up is not compacted away", detail);
        }
        sleep(INTERVAL).await;
    }
}
