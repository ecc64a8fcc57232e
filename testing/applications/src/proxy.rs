//! The gRPC proxy's promises: its users are independent, read their writes, and watch from now.

use std::time::Duration;

use futures_util::future::join_all;
use retcd_client::{Client, Get, Put, Subscription, Watch};
use tokio::time::timeout;

use crate::data::mod_revision;
use crate::oracle::{App, LIMIT, Oracle};
use crate::views::{COUNTER, QUIET};

const OWN_WRITES: &str = "a proxy's client reads its own writes";
const STARTS_NOW: &str = "a new watch through the proxy starts now";
const INDEPENDENT: &str = "a proxy's client gets progress beside other clients";

/// Starts the first watches of the keys that the applications watch, so that the proxy watches
/// with these users' tokens. The tokens are not used again, and may expire.
pub(crate) async fn neighbor_watches(
    limited: &Client,
    other: &Client,
) -> anyhow::Result<Vec<Subscription>> {
    let mut watches = Vec::new();
    for (client, watch) in [
        (limited, Watch::key(QUIET)),
        (limited, Watch::key("app/unshared")),
        (&other.with_credentials("alice", crate::deployment::PASSWORD), Watch::key(COUNTER)),
    ] {
        let mut watch = client.watch(watch).await;
        watch.created().await?;
        watches.push(watch);
    }
    Ok(watches)
}

pub(crate) async fn run(oracle: &Oracle, apps: &[App], limited: &Client) -> anyhow::Result<()> {
    oracle.require(&[OWN_WRITES, STARTS_NOW]);
    if !oracle.is_old_etcd {
        oracle.require(&[INDEPENDENT]);
    }
    let proxied: Vec<_> = apps.iter().filter(|app| app.is_proxied).collect();
    let neighbors = [limited, &proxied[0].client.with_own_streams()];
    // A member sends no progress on a stream that has such a watch.
    let _future = neighbors[1].watch(Watch::key("app/future").from_revision(1 << 40)).await;
    join_all(proxied.iter().map(async |app| {
        let client = app.client.with_timeout(LIMIT);
        while oracle.pace(500).await {
            let key = format!("app/own/{}/{}", app.name, oracle.below(20));
            let Ok(written) = client.put(Put::new(&key, "")).await else { continue };
            let written = written.header.unwrap_or_default().revision;
            let read = client.range(Get::key(&key).serializable()).await;
            match read {
                Ok(read) => oracle.check(OWN_WRITES, mod_revision(&read) >= written, &key),
                Err(error) => oracle.check_available(OWN_WRITES, false, error),
            }

            let neighbor = neighbors[usize::from(oracle.below(2) == 0)];
            let _first = timeout(LIMIT, neighbor.watch(Watch::key(&key))).await;
            let known = oracle.tick_before(Duration::ZERO).map_or(0, |tick| tick.revision);
            let Ok(mut watch) = timeout(2 * LIMIT, client.watch(Watch::key(&key))).await else {
                oracle.check_available(STARTS_NOW, false, "the watch is not created");
                continue;
            };
            let created = watch.created().await;
            let is_now = matches!(created, Ok(revision) if revision >= known.max(written));
            oracle.check_available(STARTS_NOW, is_now, format_args!("{created:?}, before {known}"));
            oracle.pace(300).await;
            let limit = if oracle.is_old_etcd { LIMIT / 10 } else { 2 * LIMIT };
            match timeout(limit, progress(&mut watch)).await {
                Ok(Err(error)) => oracle.violation("another user's limit ends no new watch", error),
                outcome if !oracle.is_old_etcd => {
                    oracle.check(INDEPENDENT, outcome.is_ok(), &app.name);
                }
                outcome => {
                    oracle.check("a proxy drops early progress", outcome.is_err(), &app.name);
                }
            }
        }
    }))
    .await;
    Ok(())
}

/// Requests progress until there is a response: a request is lost with its stream.
async fn progress(watch: &mut Subscription) -> Result<(), retcd_client::Error> {
    loop {
        watch.request_progress();
        // A write that had failed may still cause an event.
        if let Ok(reply) = timeout(Duration::from_secs(1), watch.next_or_progress()).await
            && reply?.events.is_empty()
        {
            return Ok(());
        }
    }
}
