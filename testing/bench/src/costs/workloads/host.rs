//! Fixed costs of a member, and how they grow with the cores of its host.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::time::sleep;

use crate::client::Method;
use crate::costs::run::{Run, Workload};
use crate::costs::table::Unit::{Cpu, Mib};
use crate::costs::watch_stream::{WatchStream, watch};
use crate::requests::{check_count, put, repeat};

pub(super) const WORKLOADS: &[Workload] = &[
    Workload {
        name: "idle",
        about: "N idle members for 3 s",
        sizes: [1, 3],
        rows: &[("cpu", Cpu)],
        run: |run| Box::pin(idle(run)),
    },
    Workload {
        name: "empty-member",
        about: "an empty member with 63 idle clients on N emulated cores",
        sizes: [4, 64],
        rows: &[("memory", Mib)],
        run: |run| Box::pin(empty_member(run)),
    },
    Workload {
        name: "unwatched-put",
        about: "600 paced puts beside 63 quiet watchers, with N client threads or GOMAXPROCS",
        sizes: [3, 63],
        rows: &[("put", Cpu)],
        run: |run| Box::pin(unwatched_put(run)),
    },
];

/// A preloaded library that reports `CORES` cores. Go bypasses it, and reads `GOMAXPROCS`.
const AFFINITY_SOURCE: &str = "
#include <string.h>
int sched_getaffinity(int pid, size_t size, unsigned char *mask) {
    memset(mask, 0, size);
    for (size_t i = 0; i < CORES && i / 8 < size; i++) mask[i / 8] |= 1 << (i % 8);
    return 0;
}
";
/// Part of every Go program.
const GO_MARK: &[u8] = b"\xff Go buildinf:";

async fn idle(run: &Run) -> Result<()> {
    let cluster = run.start_with(&run.server, run.size as usize).await?;
    cluster.settle().await?;
    let before = cluster.cpu_seconds()?;
    sleep(Duration::from_secs(3)).await;
    let used = cluster.cpu_seconds()? - before;
    cluster.connect().await?.revision().await?;
    run.record("cpu", used);
    Ok(())
}

async fn empty_member(run: &Run) -> Result<()> {
    fs::write(run.dir.join("cores.c"), AFFINITY_SOURCE)?;
    let output = Command::new("cc")
        .args(["-shared", "-fPIC", &format!("-DCORES={}", run.size), "-o", "cores.so", "cores.c"])
        .current_dir(&run.dir)
        .output()
        .context("emulating cores needs cc")?;
    ensure!(output.status.success(), "cc failed: {}", String::from_utf8_lossy(&output.stderr));
    let preload = format!("LD_PRELOAD={}", run.dir.join("cores.so").display());
    let server = run.server.with_launcher(&["env", &preload, &format!("GOMAXPROCS={}", run.size)]);
    let cluster = run.start_with(&server, 1).await?;
    let clients = cluster.connections(63).await?;
    for client in &clients {
        client.revision().await?;
    }
    cluster.settle().await?;
    let pid = cluster.pid()?;
    let is_preloaded = fs::read_to_string(format!("/proc/{pid}/maps"))?.contains("cores.so");
    let is_go = || {
        fs::read(format!("/proc/{pid}/exe"))
            .map(|program| program.windows(GO_MARK.len()).any(|bytes| bytes == GO_MARK))
    };
    ensure!(is_preloaded || is_go()?, "emulating cores needs a dynamically linked or Go server");
    run.record("memory", cluster.anonymous_mib()?);
    Ok(())
}

async fn unwatched_put(run: &Run) -> Result<()> {
    let server = run
        .with_optional_flag("--experimental-client-threads", &run.size.to_string())?
        .with_launcher(&["env", &format!("GOMAXPROCS={}", run.size)]);
    let cluster = run.start_with(&server, 1).await?;
    let mut streams = Vec::new();
    for (n, channel) in cluster.connections(63).await?.iter().enumerate() {
        streams.push(WatchStream::open(channel, 1, |_| watch(&format!("/quiet/{n}/"))).await?);
    }
    let client = cluster.connect().await?;
    let puts = repeat(600, 1, async |n| {
        sleep(Duration::from_millis(2)).await;
        client.send(Method::Put, &put("/busy/", n, 200)).await
    });
    let used = cluster.write_cpu(puts).await?;
    check_count("keys", client.count("/busy/").await?, 600)?;
    run.record("put", used);
    Ok(())
}
