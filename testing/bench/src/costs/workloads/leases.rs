//! Expiry and renewal of leases, and a lease with many keys.

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use prost::Message as _;
use retcd_api::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, PutRequest, RangeRequest,
};

use crate::client::Method;
use crate::costs::run::{Run, Workload};
use crate::costs::table::Unit::Cpu;
use crate::costs::watch_stream::{WatchStream, watch};
use crate::requests::{CLIENTS, check_count, put, repeat, under, until};

pub(super) const WORKLOADS: &[Workload] = &[
    Workload {
        name: "lease-expiry",
        about: "grant N leases, and let them expire",
        sizes: [2_000, 20_000],
        rows: &[("cpu", Cpu)],
        run: |run| Box::pin(expiry(run)),
    },
    Workload {
        name: "lease-renewal",
        about: "N renewals over 30 streams, spread over three members",
        sizes: [1_500, 15_000],
        rows: &[("cpu", Cpu)],
        run: |run| Box::pin(renewals(run)),
    },
    Workload {
        name: "big-lease",
        about: "load N keys on a lease, revoke it, 50 limit-1 gets over the tombstones, compact",
        sizes: [30_000, 300_000],
        rows: &[("load", Cpu), ("revoke", Cpu), ("tombstone-get", Cpu), ("compact", Cpu)],
        run: |run| Box::pin(big_lease(run)),
    },
];

async fn expiry(run: &Run) -> Result<()> {
    let cluster = run.start().await?;
    let client = cluster.connect().await?;
    let work = async {
        let grant = |id| LeaseGrantRequest { ttl: 2, id };
        repeat(run.size - 1, CLIENTS, async |_| client.send(Method::LeaseGrant, &grant(0)).await)
            .await?;
        // Listing many leases is expensive, so first wait for the key of the last lease.
        let mut stream = WatchStream::open(&client, 1, |_| watch("/last/")).await?;
        client.send(Method::LeaseGrant, &grant(1)).await?;
        client.send(Method::Put, &PutRequest { lease: 1, ..put("/last/", 0, 1) }).await?;
        stream.receive(2).await?;
        until(async || {
            let list: LeaseLeasesResponse =
                client.request(Method::LeaseLeases, &LeaseLeasesRequest {}).await?;
            Ok(list.leases.is_empty())
        })
        .await
    };
    run.record("cpu", cluster.write_cpu(work).await?);
    Ok(())
}

async fn renewals(run: &Run) -> Result<()> {
    const STREAMS: u64 = 30;
    let cluster = run.start_with(&run.server, 3).await?;
    let clients = cluster.connections(STREAMS).await?;
    try_join_all((1..).zip(&clients).map(|(id, client)| client.grant(id))).await?;
    cluster.settle().await?;
    let renew = repeat(STREAMS, STREAMS, async |n| {
        let mut stream = clients[n as usize].clone().stream(Method::LeaseKeepAlive).await?;
        for _ in 0..run.size / STREAMS {
            stream.send(&LeaseKeepAliveRequest { id: n.cast_signed() + 1 })?;
            let response = LeaseKeepAliveResponse::decode(stream.next().await?)?;
            ensure!(response.ttl > 0, "a lease was not renewed");
        }
        Ok(())
    });
    run.record("cpu", cluster.read_cpu(renew).await?);
    Ok(())
}

async fn big_lease(run: &Run) -> Result<()> {
    let cluster = run.start().await?;
    let client = cluster.connect().await?;
    client.grant(1).await?;
    let load = client.load(run.size, |n| PutRequest { lease: 1, ..put("/k/", n, 64) });
    run.record("load", cluster.write_cpu(load).await?);
    let revoke = client.send(Method::LeaseRevoke, &LeaseRevokeRequest { id: 1 });
    let used = cluster.write_cpu(revoke).await?;
    check_count("keys", client.count("/k/").await?, 0)?;
    run.record("revoke", used);
    let first = RangeRequest { limit: 1, ..under("/k/") };
    let gets = repeat(50, 1, async |_| client.read(&first, 0).await);
    run.row("tombstone-get", cluster.read_cpu(gets)).await;
    // A compaction keeps the tombstones of its own revision.
    client.send(Method::Put, &put("/other/", 0, 1)).await?;
    run.row("compact", cluster.write_cpu(client.compact())).await;
    Ok(())
}
