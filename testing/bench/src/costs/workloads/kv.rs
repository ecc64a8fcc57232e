//! Puts, gets and lists.

use anyhow::{Result, ensure};
use retcd_api::etcdserverpb::{PutRequest, RangeRequest};

use crate::client::Method;
use crate::costs::run::{Run, Workload};
use crate::costs::table::Unit::{Cpu, Kib, Mib};
use crate::keys::Random;
use crate::requests::{CLIENTS, get, key, noise, put, repeat, under};

pub(super) const WORKLOADS: &[Workload] = &[
    Workload {
        name: "plain",
        about: "N puts of 256 B from 64 clients, then N gets",
        sizes: [4_000, 40_000],
        rows: &[("put", Cpu), ("get", Cpu)],
        run: |run| Box::pin(put_and_get(run)),
    },
    Workload {
        name: "hot-key",
        about: "N versions of one key",
        sizes: [5_000, 50_000],
        rows: &[("put", Cpu)],
        run: |run| Box::pin(hot_key(run)),
    },
    Workload {
        name: "long-keys",
        about: "load 20,000 keys of N bytes",
        sizes: [400, 4_000],
        rows: &[("load", Cpu), ("memory", Mib)],
        run: |run| Box::pin(long_keys(run)),
    },
    Workload {
        name: "pinned-page",
        about: "60 pages of 100 keys at a past revision, among N keys",
        sizes: [20_000, 200_000],
        rows: &[("read", Cpu)],
        run: |run| Box::pin(pinned_page(run)),
    },
    Workload {
        name: "cold-get",
        about: "disk reads per get of an uncached value of 3 kB, among N keys",
        sizes: [3_000, 30_000],
        rows: &[("read", Kib)],
        run: |run| Box::pin(cold_get(run)),
    },
    Workload {
        name: "many-lists",
        about: "N simultaneous lists of 1.5 MB",
        sizes: [30, 300],
        rows: &[("list", Cpu), ("peak", Mib)],
        run: |run| Box::pin(many_lists(run)),
    },
];

async fn put_and_get(run: &Run) -> Result<()> {
    let cluster = run.start().await?;
    let client = cluster.connect().await?;
    run.record("put", cluster.write_cpu(client.puts(run.size, |n| put("/k/", n, 256))).await?);
    let gets = repeat(run.size, CLIENTS, async |n| client.read(&get(key("/k/", n)), 1).await);
    run.row("get", cluster.read_cpu(gets)).await;
    Ok(())
}

async fn hot_key(run: &Run) -> Result<()> {
    let cluster = run.start().await?;
    let client = cluster.connect().await?;
    let puts = client.puts(run.size, |n| PutRequest { key: "/hot".into(), ..put("", n, 256) });
    run.record("put", cluster.write_cpu(puts).await?);
    Ok(())
}

async fn long_keys(run: &Run) -> Result<()> {
    let cluster = run.start().await?;
    let client = cluster.connect().await?;
    let long = |n| PutRequest { key: noise(n, run.size as usize), ..put("", n, 16) };
    run.record("load", cluster.write_cpu(client.load(20_000, long)).await?);
    run.record("memory", cluster.anonymous_mib()?);
    Ok(())
}

async fn pinned_page(run: &Run) -> Result<()> {
    let cluster = run.start().await?;
    let client = cluster.connect().await?;
    client.load(run.size, |n| put("/k/", n, 1)).await?;
    let revision = client.revision().await?;
    client.send(Method::Put, &put("/other/", 0, 1)).await?;
    cluster.settle().await?;
    let page = |n| RangeRequest { key: key("/k/", n * 100), limit: 100, revision, ..under("/k/") };
    let pages = repeat(60, 1, async |n| client.read(&page(n), 100).await);
    run.record("read", cluster.read_cpu(pages).await?);
    Ok(())
}

async fn cold_get(run: &Run) -> Result<()> {
    const GETS: u64 = 50;
    let cluster = run.start_with(&run.without_value_cache()?, 1).await?;
    let client = cluster.connect().await?;
    client.load(run.size, |n| put("/k/", n, 3_000)).await?;
    cluster.settle().await?;
    cluster.page_out()?;
    // Even a minimal cache may hold the newest values.
    let old_key = |n| key("/k/", Random::new(n).below(run.size * 3 / 4));
    let gets = repeat(GETS, 1, async |n| client.read(&get(old_key(n)), 1).await);
    let read = cluster.kib_read(gets).await?;
    ensure!(read > 0.0, "the data stayed in memory; --dir must be on a disk");
    run.record("read", read / GETS as f64);
    Ok(())
}

async fn many_lists(run: &Run) -> Result<()> {
    const KEYS: u64 = 500;
    let cluster = run.start().await?;
    let clients = cluster.connections(run.size).await?;
    clients[0].load(KEYS, |n| put("/k/", n, 3_000)).await?;
    cluster.settle().await?;
    let list = async |n| clients[n as usize].read(&under("/k/"), KEYS).await;
    run.record("list", cluster.read_cpu(repeat(run.size, run.size, list)).await?);
    run.record("peak", cluster.peak_mib()?);
    Ok(())
}
