//! Reads and maintenance of a database of Kubernetes objects, which compress well.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost::Message as _;
use retcd_api::etcdserverpb::{
    DefragmentRequest, HashKvRequest, HashKvResponse, RangeStreamResponse, WatchCreateRequest,
};
use tokio::try_join;

use super::snapshot;
use crate::client::{Channel, Method};
use crate::costs::cluster::Cluster;
use crate::costs::run::{Run, Workload};
use crate::costs::table::Unit::{Cpu, Kib, Mib, Seconds};
use crate::costs::watch_stream::{WatchStream, watch};
use crate::keys::Random;
use crate::requests::{CLIENTS, check_count, get, noise, pod, repeat, under};
use crate::workload::kubernetes::object::Name;

pub(super) const WORKLOADS: &[Workload] = &[
    Workload {
        name: "pods",
        about: "N pods of 3 to 10 kB; 300 cold gets; 30% are deleted under a prev_kv watch",
        sizes: [6_000, 60_000],
        rows: &[
            ("load", Cpu),
            ("database", Mib),
            ("memory", Mib),
            ("list", Cpu),
            ("range-stream", Cpu),
            ("hash", Cpu),
            ("hash-again", Cpu),
            ("snapshot-save", Cpu),
            ("snapshot-size", Mib),
            ("restore", Cpu),
            ("restore-wall", Seconds),
            ("delete", Cpu),
            ("defragment", Cpu),
            ("cold-start", Cpu),
            ("list-uncached", Cpu),
            ("cold-get", Kib),
        ],
        run: |run| Box::pin(pods(run)),
    },
    Workload {
        name: "encrypted",
        about: "N pods, encrypted at rest if the server supports it, without a value cache",
        sizes: [1_500, 15_000],
        rows: &[("put", Cpu), ("get", Cpu), ("list", Cpu)],
        run: |run| Box::pin(encrypted(run)),
    },
];

pub(super) const PODS: &str = "/registry/pods/";

/// Reads `count` random pods of the first `pods`.
pub(super) async fn random_gets(client: &Channel, count: u64, pods: u64) -> Result<()> {
    let request = |n| get(Name::pod(Random::new(n).below(pods)).key());
    repeat(count, 16, async |n| client.read(&request(n), 1).await).await
}

async fn pods(run: &Run) -> Result<()> {
    let mut cluster = run.start().await?;
    let client = cluster.connect().await?;
    run.record("load", cluster.write_cpu(client.load(run.size, pod)).await?);
    run.record("memory", cluster.anonymous_mib()?);
    run.row("database", cluster.database_mib()).await;
    run.row("list", cluster.read_cpu(client.list(PODS, run.size))).await;
    run.row("range-stream", cluster.read_cpu(range_stream(client.clone(), run.size))).await;
    run.rows(&["hash", "hash-again"], hashes(run, &cluster)).await;
    let rows = ["snapshot-save", "snapshot-size", "restore", "restore-wall"];
    run.rows(&rows, snapshot::save_and_restore(run, &cluster, PODS)).await;
    drop(client);
    run.rows(&["list-uncached", "cold-get"], uncached_reads(run, &mut cluster)).await;
    // These rows always follow a restart, so that they do not depend on the selection of others.
    let after_restart = async {
        cluster.stop_last().await?;
        cluster.page_out()?;
        run.resume(&run.server, &mut cluster).await?;
        let used = cluster.cpu_seconds()?;
        check_count("keys", cluster.connect().await?.count(PODS).await?, run.size)?;
        run.record("cold-start", used);
        run.rows(&["delete", "defragment"], shrink(run, &cluster)).await;
        Ok(())
    };
    run.rows(&["cold-start", "delete", "defragment"], after_restart).await;
    Ok(())
}

async fn range_stream(mut client: Channel, pods: u64) -> Result<()> {
    let mut found = 0;
    let count = |message| {
        let range = RangeStreamResponse::decode(message)?.range_response;
        found += range.map_or(0, |range| range.kvs.len() as u64);
        Ok(())
    };
    client.call_streaming(Method::RangeStream, &under(PODS), count).await?;
    check_count("keys", found, pods)
}

async fn hashes(run: &Run, cluster: &Cluster) -> Result<()> {
    let (client, mut first) = (cluster.connect().await?, None);
    for row in ["hash", "hash-again"] {
        let work = async {
            let HashKvResponse { hash, .. } =
                client.request(Method::HashKv, &HashKvRequest { revision: 0 }).await?;
            ensure!(*first.get_or_insert(hash) == hash, "the hash of the same data changed");
            Ok(())
        };
        run.record(row, cluster.read_cpu(work).await?);
    }
    Ok(())
}

async fn uncached_reads(run: &Run, cluster: &mut Cluster) -> Result<()> {
    const GETS: u64 = 300;
    cluster.stop_last().await?;
    run.resume(&run.without_value_cache()?, cluster).await?;
    let client = cluster.connect().await?;
    run.row("list-uncached", cluster.read_cpu(client.list(PODS, run.size))).await;
    cluster.page_out()?;
    let read = cluster.kib_read(random_gets(&client, GETS, run.size)).await?;
    ensure!(read > 0.0, "the data stayed in memory; --dir must be on a disk");
    run.record("cold-get", read / GETS as f64);
    Ok(())
}

async fn shrink(run: &Run, cluster: &Cluster) -> Result<()> {
    let (client, deleted) = (cluster.connect().await?, run.size * 3 / 10);
    let request = |_| WatchCreateRequest { prev_kv: true, ..watch(PODS) };
    let mut stream = WatchStream::open(&cluster.connect().await?, 1, request).await?;
    let work = async {
        let delete = async |n| client.delete(get(Name::pod(n * 3).key()), 1).await;
        try_join!(repeat(deleted, CLIENTS, delete), stream.receive(deleted))?;
        check_count("previous values", stream.prev_kvs, deleted)
    };
    run.record("delete", cluster.write_cpu(work).await?);
    client.compact().await?;
    cluster.settle().await?;
    let used = cluster.write_cpu(client.send(Method::Defragment, &DefragmentRequest {})).await?;
    check_count("keys", client.count(PODS).await?, run.size - deleted)?;
    run.record("defragment", used);
    Ok(())
}

async fn encrypted(run: &Run) -> Result<()> {
    // A fixed key suffices for generated data.
    let path = run.dir.join("data.key");
    fs::write(&path, BASE64_STANDARD.encode(noise(0, 32)))?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
    let uncached = run.without_value_cache()?;
    let server = run
        .with_optional_flag("--encryption-key-file", &path.to_string_lossy())?
        .with_flags(&uncached.command[run.server.command.len()..]);
    let cluster = run.start_with(&server, 1).await?;
    let client = cluster.connect().await?;
    run.record("put", cluster.write_cpu(client.puts(run.size, pod)).await?);
    run.row("get", cluster.read_cpu(random_gets(&client, run.size, run.size))).await;
    run.row("list", cluster.read_cpu(client.list(PODS, run.size))).await;
    Ok(())
}
