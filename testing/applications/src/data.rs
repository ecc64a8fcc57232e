//! Reads, software transactional memory, queues and the leasing cache.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use retcd_client::concurrency::{self, Isolation, PriorityQueue, Queue, Stm, transact};
use retcd_client::{Error, Get, Leasing, Put, RangeResponse};
use tokio::time::timeout;

use crate::oracle::{App, LIMIT, Oracle, number};
use crate::views::COUNTER;

pub(crate) const CACHE_IS_CURRENT: &str = "the leasing cache is never stale";

pub(crate) async fn reads(oracle: &Oracle, apps: &[App]) -> anyhow::Result<()> {
    join_all(apps.iter().map(async |app| {
        while oracle.pace(200).await {
            let known = oracle.tick_before(Duration::ZERO).map_or(0, |tick| tick.revision);
            let read = app.client.with_timeout(LIMIT).range(Get::key(COUNTER)).await;
            let detail = format!("{}: {read:?}", app.name);
            oracle.check_available("reads succeed within their deadline", read.is_ok(), &detail);
            if let Ok(reply) = read {
                oracle.check("no read is stale", mod_revision(&reply) >= known, detail);
            }
        }
    }))
    .await;
    Ok(())
}

/// Increments two keys together. They stay equal, and count every acknowledged transaction.
pub(crate) async fn transfers(oracle: &Oracle, apps: &[App]) -> anyhow::Result<()> {
    const RULE: &str = "STM transactions are atomic and isolated";
    oracle.require(&[RULE]);
    let committed = RefCell::new(BTreeSet::new());
    join_all(apps.iter().map(async |app| {
        while oracle.pace(1000).await {
            let isolation = match oracle.below(3) {
                0 => Isolation::SerializableSnapshot,
                1 => Isolation::Serializable,
                _ => Isolation::RepeatableReads,
            };
            let increment = transact(&app.client, isolation, async |stm: &mut Stm| {
                let mut seen = Vec::new();
                for key in ["app/stm/a", "app/stm/b"] {
                    let value = number(&stm.get(key).await?.unwrap_or_default());
                    stm.put(key, (value + 1).to_string());
                    seen.push(value);
                }
                Ok::<_, Error>(seen)
            });
            if let Some(Ok(outcome)) = oracle.cancelling(increment).await {
                let seen = outcome.value;
                let is_right = seen[0] == seen[1] && committed.borrow_mut().insert(seen[0]);
                oracle.check(RULE, is_right, format_args!("{seen:?}"));
            }
        }
    }))
    .await;
    Ok(())
}

enum AnyQueue {
    Fifo(Queue),
    Priority(PriorityQueue),
}

impl AnyQueue {
    /// The namespace keeps a priority queue's counters under the user's prefix.
    fn both(app: &App, name: &str) -> [Self; 2] {
        let client = app.client.namespaced(format!("app/{name}/"));
        [Self::Fifo(Queue::new(&client, "fifo")), Self::Priority(PriorityQueue::new(&client, "pq"))]
    }

    async fn enqueue(&self, item: u64) -> Result<(), concurrency::Error> {
        match self {
            Self::Fifo(queue) => queue.enqueue(item.to_string()).await,
            Self::Priority(queue) => queue.enqueue(item.to_string(), (item % 3) as u16).await,
        }
    }

    async fn dequeue(&self) -> Result<Bytes, concurrency::Error> {
        match self {
            Self::Fifo(queue) => queue.dequeue().await,
            Self::Priority(queue) => queue.dequeue().await,
        }
    }
}

pub(crate) async fn queues(oracle: &Oracle, apps: &[App]) -> anyhow::Result<()> {
    const RULE: &str = "an item is delivered at most once";
    oracle.require(&[RULE]);
    // An earlier phase may have left items.
    let name = format!("queues-{}", oracle.below(u64::MAX));
    let undelivered = RefCell::new(BTreeSet::new());
    join_all(apps.iter().flat_map(|app| AnyQueue::both(app, &name)).map(async |queue| {
        while oracle.pace(2000).await {
            let item = oracle.below(u64::MAX);
            undelivered.borrow_mut().insert(item);
            oracle.cancelling(queue.enqueue(item)).await;
            let dequeue = timeout(Duration::from_secs(1), oracle.cancelling(queue.dequeue()));
            if let Ok(Some(Ok(item))) = dequeue.await {
                oracle.check(RULE, undelivered.borrow_mut().remove(&number(&item)), number(&item));
            }
        }
    }))
    .await;

    // A fault may lose the response that delivers an item. Without faults, none is lost.
    let queues = apps.iter().flat_map(|app| AnyQueue::both(app, &app.name));
    try_join_all(queues.map(async |queue| {
        for item in 0..4 {
            queue.enqueue(item).await?;
            let is_delivered = oracle.cancelling(queue.dequeue()).await.is_some()
                || timeout(LIMIT, queue.dequeue()).await.is_ok();
            oracle.check("a cancelled dequeue loses no item", is_delivered, item);
        }
        anyhow::Ok(())
    }))
    .await?;
    Ok(())
}

pub(crate) async fn leasing(oracle: &Oracle, apps: &[App]) -> anyhow::Result<()> {
    const KEY: &str = "app/cached";
    oracle.require(&[CACHE_IS_CURRENT]);
    let written = Cell::new(0);
    try_join_all(apps.iter().map(async |app| {
        let cache = Leasing::start(&app.client, "app/leasing/", LIMIT).await?;
        while oracle.pace(400).await {
            let known = written.get();
            match oracle.below(20) {
                0 => {
                    if let Some(Ok(reply)) = oracle.cancelling(cache.put(Put::new(KEY, ""))).await {
                        written.set(written.get().max(reply.header.unwrap_or_default().revision));
                    }
                }
                1..5 => drop(oracle.cancelling(cache.get(KEY)).await),
                _ => match timeout(LIMIT, cache.get(KEY)).await {
                    Ok(Ok(reply)) => {
                        oracle.check(CACHE_IS_CURRENT, mod_revision(&reply) >= known, &app.name);
                    }
                    failed => oracle.check_available(
                        "reads of the leasing cache succeed",
                        false,
                        format_args!("{}: {failed:?}", app.name),
                    ),
                },
            }
        }
        cache.close().await
    }))
    .await?;
    Ok(())
}

pub(crate) fn mod_revision(reply: &RangeResponse) -> i64 {
    reply.kvs.first().map_or(0, |kv| kv.mod_revision)
}
