//! Idle connections and streams, and TLS handshakes.

use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use rcgen::RsaKeySize;
use tokio::time::sleep;

use crate::client::Method;
use crate::conditions::Conditions;
use crate::costs::run::{Run, Workload};
use crate::costs::table::Unit::{Cpu, Mib};
use crate::costs::watch_stream::{WatchStream, watch};
use crate::requests::{CLIENTS, put, repeat};

pub(super) const WORKLOADS: &[Workload] = &[
    Workload {
        name: "idle-connections",
        about: "N idle connections",
        sizes: [500, 5_000],
        rows: &[("memory", Mib)],
        run: |run| Box::pin(idle_connections(run)),
    },
    Workload {
        name: "idle-streams",
        about: "N idle watch streams that require a leader, for 3 s",
        sizes: [2_000, 20_000],
        rows: &[("cpu", Cpu), ("memory", Mib)],
        run: |run| Box::pin(idle_streams(run)),
    },
    Workload {
        name: "rsa-2048",
        about: "N mutual TLS connections with one get each, to a member with an RSA 2048 key",
        sizes: [15, 150],
        rows: &[("handshake", Cpu)],
        run: |run| Box::pin(handshakes(run, RsaKeySize::_2048)),
    },
    Workload {
        name: "rsa-4096",
        about: "N mutual TLS connections with one get each, to a member with an RSA 4096 key",
        sizes: [15, 150],
        rows: &[("handshake", Cpu)],
        run: |run| Box::pin(handshakes(run, RsaKeySize::_4096)),
    },
];

async fn idle_connections(run: &Run) -> Result<()> {
    let cluster = run.start().await?;
    let clients = cluster.connections(run.size).await?;
    repeat(run.size, CLIENTS, async |n| clients[n as usize].revision().await.map(drop)).await?;
    cluster.settle().await?;
    run.record("memory", cluster.anonymous_mib()?);
    Ok(())
}

async fn idle_streams(run: &Run) -> Result<()> {
    const PER_CONNECTION: u64 = 100;
    let cluster = run.start().await?;
    let mut streams = Vec::new();
    for mut channel in cluster.connections(run.size / PER_CONNECTION).await? {
        channel.require_leader();
        let open = |_| WatchStream::open(&channel, 1, |_| watch("/quiet/"));
        streams.extend(try_join_all((0..PER_CONNECTION).map(open)).await?);
    }
    // A fixed pause, because a server that polls its streams never settles.
    sleep(Duration::from_secs(1)).await;
    let before = cluster.cpu_seconds()?;
    sleep(Duration::from_secs(3)).await;
    let (used, memory) = (cluster.cpu_seconds()? - before, cluster.anonymous_mib()?);
    cluster.connect().await?.send(Method::Put, &put("/quiet/", 0, 1)).await?;
    WatchStream::receive_each(&mut streams, 1).await?;
    run.record("cpu", used);
    run.record("memory", memory);
    Ok(())
}

async fn handshakes(run: &Run, bits: RsaKeySize) -> Result<()> {
    let mut cluster = run.prepare(1, Conditions { client_tls: true, ..Conditions::default() })?;
    cluster.members.use_rsa_key(bits);
    run.resume(&run.server, &mut cluster).await?;
    // Each connection has its own TLS configuration, so no session is resumed.
    let connect = async |_| cluster.connect().await?.revision().await.map(drop);
    run.record("handshake", cluster.read_cpu(repeat(run.size, 4, connect)).await?);
    Ok(())
}
