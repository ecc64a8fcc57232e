//! Compactions, and the reuse of the space that they free.

use std::time::Instant;

use anyhow::Result;
use retcd_api::etcdserverpb::PutRequest;

use crate::client::{Channel, Method};
use crate::costs::probe;
use crate::costs::run::{Run, Workload};
use crate::costs::table::Unit::{Cpu, Mib, Millis, Seconds};
use crate::keys::Random;
use crate::requests::{check_count, key, noise, put, repeat, under};

pub(super) const WORKLOADS: &[Workload] = &[
    Workload {
        name: "compaction",
        about: "compact N versions of N/10 keys, with a put every 10 ms",
        sizes: [100_000, 1_000_000],
        rows: &[("cpu", Cpu), ("wall", Seconds), ("put-p99", Millis)],
        run: |run| Box::pin(history(run)),
    },
    Workload {
        name: "first-compaction",
        about: "the first compaction after loading N keys, with 20 old versions",
        sizes: [30_000, 300_000],
        rows: &[("cpu", Cpu), ("wall", Seconds)],
        run: |run| Box::pin(first(run)),
    },
    Workload {
        name: "churn",
        about: "28 rounds of N incompressible updates of 1 to 9 kB and a compaction",
        sizes: [100, 1_000],
        rows: &[("cpu", Cpu), ("database", Mib)],
        run: |run| Box::pin(churn(run)),
    },
    Workload {
        name: "fragmented",
        about: "delete every other of N keys of 3 kB, compact, and refill with values of 9 kB",
        sizes: [3_000, 30_000],
        rows: &[("database", Mib)],
        run: |run| Box::pin(fragmented(run)),
    },
];

async fn history(run: &Run) -> Result<()> {
    let cluster = run.start().await?;
    let (client, other) = (cluster.connect().await?, cluster.connect().await?);
    let keys = run.size / 10;
    client.load(run.size, |n| PutRequest { key: key("/k/", n % keys), ..put("", n, 256) }).await?;
    cluster.settle().await?;
    let (mut wall, mut latencies) = (0.0, Vec::new());
    let work = async {
        let write = async || other.send(Method::Put, &put("/other/", 0, 256)).await;
        latencies = probe::during(timed_compaction(&client, &mut wall), write).await?;
        Ok(())
    };
    let used = cluster.write_cpu(work).await?;
    check_count("keys", client.count("/k/").await?, keys)?;
    run.record("cpu", used);
    run.record("wall", wall);
    run.record("put-p99", probe::quantile_ms(latencies, 0.99));
    Ok(())
}

async fn first(run: &Run) -> Result<()> {
    let cluster = run.start().await?;
    let client = cluster.connect().await?;
    client.load(run.size, |n| put("/k/", n, 256)).await?;
    client.puts(20, |n| put("/k/", n * run.size / 20, 256)).await?;
    cluster.settle().await?;
    let mut wall = 0.0;
    let used = cluster.write_cpu(timed_compaction(&client, &mut wall)).await?;
    check_count("keys", client.count("/k/").await?, run.size)?;
    run.record("cpu", used);
    run.record("wall", wall);
    Ok(())
}

async fn timed_compaction(client: &Channel, seconds: &mut f64) -> Result<()> {
    let begun = Instant::now();
    client.compact().await?;
    *seconds = begun.elapsed().as_secs_f64();
    Ok(())
}

async fn churn(run: &Run) -> Result<()> {
    let cluster = run.start().await?;
    let client = cluster.connect().await?;
    let rounds = repeat(28, 1, async |round| {
        // Each round updates one random key of every four, so that old and new versions mix.
        let update = |n| {
            let mut random = Random::new(Random::new(round * run.size + n).next());
            let value = noise(random.next(), 1_000 + random.below(8_000) as usize);
            PutRequest { value, ..put("/k/", n * 4 + random.below(4), 0) }
        };
        client.load(run.size, update).await?;
        client.compact().await
    });
    run.record("cpu", cluster.write_cpu(rounds).await?);
    run.record("database", cluster.database_mib().await?);
    Ok(())
}

async fn fragmented(run: &Run) -> Result<()> {
    let cluster = run.start().await?;
    let client = cluster.connect().await?;
    client.load(run.size, |n| put(if n % 2 == 0 { "/kept/" } else { "/gone/" }, n, 3_000)).await?;
    client.delete(under("/gone/"), run.size / 2).await?;
    client.send(Method::Put, &put("/other/", 0, 1)).await?;
    client.compact().await?;
    cluster.settle().await?;
    client.load(run.size / 6, |n| put("/new/", run.size + n, 9_000)).await?;
    cluster.settle().await?;
    run.record("database", cluster.database_mib().await?);
    Ok(())
}
