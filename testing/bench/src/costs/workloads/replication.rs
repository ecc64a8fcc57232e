//! A follower that catches up after a short restart.

use anyhow::{Result, ensure};
use retcd_api::etcdserverpb::PutRequest;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::client::{Channel, Method};
use crate::costs::run::{Run, Workload};
use crate::costs::table::Unit::{Cpu, Mib};
use crate::report::mib;
use crate::requests::{check_count, key, put, repeat};

pub(super) const WORKLOADS: &[Workload] = &[Workload {
    name: "follower",
    about: "a follower misses N updates of 15 kB, in a database of five times their size",
    sizes: [150, 1_500],
    rows: &[("received", Mib), ("catch-up", Cpu)],
    run: |run| Box::pin(follower(run)),
}];

async fn follower(run: &Run) -> Result<()> {
    const VALUE_BYTES: usize = 15_000;
    let flags = ["--snapshot-catchup-entries=100000", "--election-timeout=2000"];
    let server = run.server.with_flags(&flags.map(str::to_owned));
    let mut cluster = run.start_with(&server, 3).await?;
    cluster.put_leader_first().await?;
    let client = cluster.connect().await?;
    let load = async |n| client.send(Method::Put, &put("/old/", n, 1 << 20)).await;
    repeat(run.size / 15, 1, load).await?;
    // A linearizable read returns when the follower has caught up.
    Channel::connect(&cluster.endpoint(2)?).await?.revision().await?;
    cluster.stop_last().await?;
    let update =
        |n| PutRequest { key: key("/nodes/", n % 100), ..put("", run.size + n, VALUE_BYTES) };
    client.puts(run.size, update).await?;
    cluster.settle().await?;

    let before = cluster.cpu_seconds()?;
    run.resume(&server, &mut cluster).await?;
    let follower = cluster.endpoint(2)?;
    let revision = Channel::connect(&follower).await?.revision().await?;
    check_count("revisions", revision as u64, client.revision().await? as u64)?;
    cluster.settle().await?;
    run.record("catch-up", cluster.cpu_seconds()? - before);
    let received = bytes_from_peers(&follower.address).await?;
    ensure!(received >= run.size * VALUE_BYTES as u64, "the follower counts only {received} bytes");
    run.record("received", mib(received));
    Ok(())
}

/// The bytes of Raft messages and snapshots that a member has received since its start.
async fn bytes_from_peers(address: &str) -> Result<u64> {
    let mut socket = TcpStream::connect(address).await?;
    socket
        .write_all(format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())
        .await?;
    let mut text = String::new();
    socket.read_to_string(&mut text).await?;
    let series =
        text.lines().filter(|line| line.starts_with("etcd_network_peer_received_bytes_total"));
    Ok(series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>() as u64)
}
