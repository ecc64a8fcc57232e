//! Many watchers, lagging watchers and slow watchers.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use retcd_api::etcdserverpb::{PutRequest, WatchCreateRequest};
use tokio::time::{sleep, timeout};
use tokio::try_join;

use crate::client::{Channel, Method, Windows};
use crate::costs::run::{Run, Workload};
use crate::costs::table::Unit::{Count, Cpu, Mib};
use crate::costs::watch_stream::{WatchStream, watch};
use crate::requests::{check_count, put, repeat};

pub(super) const WORKLOADS: &[Workload] = &[
    Workload {
        name: "range-watchers",
        about: "create N range watchers with prev_kv, then 3,000 puts for them",
        sizes: [10_000, 100_000],
        rows: &[("create", Cpu), ("put", Cpu)],
        run: |run| Box::pin(range_watchers(run)),
    },
    Workload {
        name: "watch-resume",
        about: "after a restart, N watches resume 20,000 versions of 256 B behind",
        sizes: [100, 1_000],
        rows: &[("cpu", Cpu)],
        run: |run| Box::pin(resume(run, 256)),
    },
    Workload {
        name: "watch-resume-1k",
        about: "after a restart, N watches resume 20,000 versions of 1 kB behind",
        sizes: [100, 1_000],
        rows: &[("cpu", Cpu)],
        run: |run| Box::pin(resume(run, 1_000)),
    },
    Workload {
        name: "watch-resume-busy",
        about: "N watches resume 3,000 revisions behind, during 300 puts",
        sizes: [1_000, 10_000],
        rows: &[("cpu", Cpu)],
        run: |run| Box::pin(resume_under_writes(run)),
    },
    Workload {
        name: "paused-stream",
        about: "a stream with N watches catches up on 40,000 events",
        sizes: [50, 500],
        rows: &[("catch-up", Cpu)],
        run: |run| Box::pin(paused_stream(run)),
    },
    Workload {
        name: "large-event",
        about: "one put of 1 MiB for N watchers",
        sizes: [50, 500],
        rows: &[("deliver", Cpu), ("peak", Mib)],
        run: |run| Box::pin(large_event(run)),
    },
    Workload {
        name: "stalled-watchers",
        about: "20 small writes after one put of 1 MiB for N stalled watchers",
        sizes: [15, 150],
        rows: &[("refused", Count), ("memory", Mib)],
        run: |run| Box::pin(stalled_watchers(run)),
    },
];

const CONFIG: &str = "/config/";

fn own_prefix(watcher: u64) -> String {
    format!("/w/{watcher:06}/")
}

async fn range_watchers(run: &Run) -> Result<()> {
    const PUTS: u64 = 3_000;
    let cluster = run.start().await?;
    let client = cluster.connect().await?;
    let watched = |n| put(&own_prefix(n * run.size / PUTS), n, 256);
    client.load(PUTS, watched).await?;
    cluster.settle().await?;
    let before = cluster.cpu_seconds()?;
    let request = |n| WatchCreateRequest { prev_kv: true, ..watch(&own_prefix(n)) };
    let mut stream = WatchStream::open(&cluster.connect().await?, run.size, request).await?;
    cluster.settle_briefly().await?;
    run.record("create", cluster.cpu_seconds()? - before);
    let puts = async {
        try_join!(client.puts(PUTS, watched), stream.receive(PUTS))?;
        check_count("previous values", stream.prev_kvs, PUTS)
    };
    run.row("put", cluster.write_cpu(puts)).await;
    Ok(())
}

async fn resume(run: &Run, value_size: usize) -> Result<()> {
    let mut cluster = run.start().await?;
    let client = cluster.connect().await?;
    // Compressible, so that a server that compresses its history has to decompress it.
    let value = |n| format!("{n:v<value_size$}").into();
    client.load(20_000, |n| PutRequest { value: value(n), ..put("/other/", n % 1_000, 0) }).await?;
    client.send(Method::Put, &put(CONFIG, 0, 1)).await?;
    drop(client);
    cluster.stop_last().await?;
    run.resume(&run.server, &mut cluster).await?;
    let clients = cluster.connections(20).await?;
    run.record("cpu", cluster.read_cpu(catch_up(&clients, run.size, 1)).await?);
    Ok(())
}

async fn resume_under_writes(run: &Run) -> Result<()> {
    let cluster = run.start().await?;
    let (client, clients) = (cluster.connect().await?, cluster.connections(20).await?);
    client.puts(3_000, |n| put("/other/", n, 256)).await?;
    client.send(Method::Put, &put(CONFIG, 0, 1)).await?;
    cluster.settle().await?;
    let puts = repeat(300, 1, async |n| {
        sleep(Duration::from_millis(2)).await;
        client.send(Method::Put, &put("/other/", n, 256)).await
    });
    let both = async { try_join!(puts, catch_up(&clients, run.size / 10, 10)).map(drop) };
    run.record("cpu", cluster.write_cpu(both).await?);
    Ok(())
}

/// Opens streams of `watches` watches from the first write, and waits for one event per watch.
async fn catch_up(clients: &[Channel], streams: u64, watches: u64) -> Result<()> {
    let request = |_| WatchCreateRequest { start_revision: 2, ..watch(CONFIG) };
    let clients = clients.iter().cycle().take(streams as usize);
    let opening = clients.map(|client| WatchStream::open(client, watches, request));
    WatchStream::receive_each(&mut try_join_all(opening).await?, watches).await
}

async fn paused_stream(run: &Run) -> Result<()> {
    const EVENTS: u64 = 40_000;
    let cluster = run.start().await?;
    let slow = Channel::connect_with(&cluster.endpoint(0)?, Windows::DEFAULT).await?;
    let mut stream = WatchStream::open(&slow, run.size, |n| watch(&own_prefix(n))).await?;
    cluster.connect().await?.load(EVENTS, |n| put(&own_prefix(n % run.size), n, 256)).await?;
    // A fixed pause, because a server that retries blocked watchers never settles.
    sleep(Duration::from_millis(1_200)).await;
    run.record("catch-up", cluster.read_cpu(stream.receive(EVENTS)).await?);
    Ok(())
}

async fn large_event(run: &Run) -> Result<()> {
    let cluster = run.start().await?;
    let clients = cluster.connections(run.size).await?;
    let opening = clients.iter().map(|client| WatchStream::open(client, 1, |_| watch(CONFIG)));
    let mut streams = try_join_all(opening).await?;
    let deliver = async {
        clients[0].send(Method::Put, &put(CONFIG, 0, 1 << 20)).await?;
        WatchStream::receive_each(&mut streams, 1).await
    };
    run.record("deliver", cluster.write_cpu(deliver).await?);
    run.record("peak", cluster.peak_mib()?);
    Ok(())
}

async fn stalled_watchers(run: &Run) -> Result<()> {
    // The default budget in a container with 1 GiB.
    let budget = (128 << 20).to_string();
    let server = run.with_optional_flag("--experimental-request-memory-bytes", &budget)?;
    let cluster = run.start_with(&server, 1).await?;
    let mut streams = Vec::new();
    for _ in 0..run.size {
        let slow = Channel::connect_with(&cluster.endpoint(0)?, Windows::DEFAULT).await?;
        streams.push(WatchStream::open(&slow, 1, |_| watch(CONFIG)).await?);
    }
    let client = cluster.connect().await?;
    client.send(Method::Put, &put(CONFIG, 0, 1 << 20)).await?;
    cluster.settle().await?;
    let memory = cluster.anonymous_mib()?;
    let (small, mut refused) = (put("/other/", 0, 1), 0);
    for lease in 1..=10 {
        // A write that hangs counts as refused.
        let limit = Duration::from_secs(2);
        let put = timeout(limit, client.send(Method::Put, &small)).await;
        let grant = timeout(limit, client.grant(lease)).await;
        refused += [put, grant].iter().filter(|result| !matches!(result, Ok(Ok(())))).count();
    }
    WatchStream::receive_each(&mut streams, 1).await?;
    run.record("refused", refused as f64);
    run.record("memory", memory);
    Ok(())
}
