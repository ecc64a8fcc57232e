//! Locks with many waiters or many earlier owners.

use std::cell::Cell;

use anyhow::{Result, bail};
use retcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use retcd_api::etcdserverpb::request_op::Request;
use retcd_api::etcdserverpb::response_op::Response;
use retcd_api::etcdserverpb::{LeaseKeepAliveRequest, RangeRequest, TxnResponse};
use retcd_api::v3lockpb::{LockRequest, LockResponse, UnlockRequest};

use crate::client::{Channel, Method};
use crate::costs::probe;
use crate::costs::run::{Run, Workload};
use crate::costs::table::Unit::{Cpu, Millis};
use crate::requests::{CLIENTS, check_count, get, put, repeat, txn, under, until};

pub(super) const WORKLOADS: &[Workload] = &[
    Workload {
        name: "lock-waiters",
        about: "N clients queue for one lock, and each acquires and releases it",
        sizes: [100, 1_000],
        rows: &[("cpu", Cpu)],
        run: |run| Box::pin(waiters(run)),
    },
    Workload {
        name: "lock-tombstones",
        about: "60 lock transactions over N tombstones, and the slowest renewal meanwhile",
        sizes: [20_000, 200_000],
        rows: &[("cpu", Cpu), ("renewal", Millis)],
        run: |run| Box::pin(tombstones(run)),
    },
];

const QUEUE: &str = "/lock/";

async fn waiters(run: &Run) -> Result<()> {
    let cluster = run.start().await?;
    let client = cluster.connect().await?;
    repeat(run.size, CLIENTS, async |n| client.grant(n.cast_signed() + 1).await).await?;
    cluster.settle().await?;
    let is_first = Cell::new(true);
    let work = repeat(run.size, run.size, async |n| {
        let request = LockRequest { name: "/lock".into(), lease: n.cast_signed() + 1 };
        let LockResponse { key, .. } = client.request(Method::Lock, &request).await?;
        if is_first.replace(false) {
            until(async || Ok(client.count(QUEUE).await? == run.size)).await?;
        }
        client.send(Method::Unlock, &UnlockRequest { key }).await
    });
    let used = cluster.write_cpu(work).await?;
    check_count("waiters", client.count(QUEUE).await?, 0)?;
    run.record("cpu", used);
    Ok(())
}

async fn tombstones(run: &Run) -> Result<()> {
    let cluster = run.start().await?;
    let (client, other) = (cluster.connect().await?, cluster.connect().await?);
    client.load(run.size, |n| put(QUEUE, n, 0)).await?;
    client.delete(under(QUEUE), run.size).await?;
    client.grant(1).await?;
    cluster.settle().await?;
    let mut renewals = Vec::new();
    let work = async {
        let enqueue = repeat(60, 60, async |n| enqueue(&client, run.size + n).await);
        // If a get on the same connection blocks a thread of the server, renewals wait too.
        let read = RangeRequest { serializable: true, ..get("/none".into()) };
        let reading = probe::during(enqueue, async || other.read(&read, 0).await);
        let renew =
            async || other.send(Method::LeaseKeepAlive, &LeaseKeepAliveRequest { id: 1 }).await;
        renewals = probe::during(async { reading.await.map(drop) }, renew).await?;
        Ok(())
    };
    run.record("cpu", cluster.write_cpu(work).await?);
    run.record("renewal", probe::quantile_ms(renewals, 1.0));
    Ok(())
}

/// Joins the queue and reads the owner in one transaction, as the Go client's mutex does.
async fn enqueue(client: &Channel, number: u64) -> Result<()> {
    let owner = RangeRequest {
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..under(QUEUE)
    };
    let request = txn([Request::RequestPut(put(QUEUE, number, 0)), Request::RequestRange(owner)]);
    let mut response: TxnResponse = client.request(Method::Txn, &request).await?;
    let Some(Response::ResponseRange(range)) = response.responses.pop().and_then(|op| op.response)
    else {
        bail!("a transaction returned no range")
    };
    check_count("owners", range.kvs.len() as u64, 1)
}
