//! Kubernetes objects with less memory than data. This workload runs only on request.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::Result;
use retcd_api::etcdserverpb::request_op::Request;
use retcd_testkit::Cgroup;
use tokio::time::sleep;

use super::pods::{PODS, random_gets};
use crate::client::{CallError, Channel, Method};
use crate::costs::cluster::Cluster;
use crate::costs::run::{Run, Workload};
use crate::costs::table::Unit::{Count, Cpu, Kib, Mib, Seconds};
use crate::requests::{check_count, pod, repeat, txn};

pub(crate) const NAME: &str = "beyond-memory";

const MEAN_POD_BYTES: u64 = 6_500;
/// A lower limit would leave too little for the heap of a server under load.
const LIMIT_BYTES_MIN: u64 = 256 << 20;
const PODS_PER_TXN: u64 = 10;
const RESOURCE_EXHAUSTED: u32 = 8;
const PAGE_OUT_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn workload(megabytes: u64) -> Workload {
    Workload {
        name: NAME,
        about: "N MB of Kubernetes objects with less memory than data; runs only on request",
        sizes: [megabytes / 10, megabytes],
        rows: &[
            ("load", Cpu),
            ("refused", Count),
            ("get", Cpu),
            ("get-read", Kib),
            ("list", Cpu),
            ("list-wall", Seconds),
            ("memory", Mib),
            ("database", Mib),
        ],
        run: |run| Box::pin(under_pressure(run)),
    }
}

async fn under_pressure(run: &Run) -> Result<()> {
    let bytes = run.size * 1_000_000;
    let (pods, limit) = (bytes / MEAN_POD_BYTES, (bytes / 5).max(LIMIT_BYTES_MIN));
    let server = run.server.with_flags(&[
        format!("--quota-backend-bytes={}", 3 * bytes + (1 << 30)),
        // By default etcd keeps 5,000 entries in memory, and these have many pods each.
        "--snapshot-catchup-entries=500".to_owned(),
    ]);
    match Cgroup::with_memory_limit(limit) {
        Ok(group) => {
            run.log(&format!("a cgroup limits memory to {} MiB", limit >> 20));
            let cluster = run.start_with(&server.with_launcher(&group.launcher()), 1).await?;
            measure(run, &cluster, pods).await
        }
        Err(error) => {
            run.log(&format!("paging out every {PAGE_OUT_INTERVAL:?}; no cgroup: {error:#}"));
            let cluster = run.start_with(&server, 1).await?;
            tokio::select! {
                result = measure(run, &cluster, pods) => result,
                result = keep_paging_out(&cluster) => result,
            }
        }
    }
}

async fn keep_paging_out(cluster: &Cluster) -> Result<()> {
    loop {
        cluster.page_out()?;
        sleep(PAGE_OUT_INTERVAL).await;
    }
}

async fn measure(run: &Run, cluster: &Cluster, pods: u64) -> Result<()> {
    let client = cluster.connect().await?;
    run.record("load", cluster.write_cpu(load(run, &client, pods)).await?);
    run.record("memory", cluster.anonymous_mib()?);
    run.row("database", cluster.database_mib()).await;
    let gets = async {
        let count = pods / 50;
        let work = async {
            run.record(
                "get-read",
                cluster.kib_read(random_gets(&client, count, pods)).await? / count as f64,
            );
            Ok(())
        };
        cluster.read_cpu(work).await.map(|used| run.record("get", used))
    };
    run.rows(&["get", "get-read"], gets).await;
    let list = async {
        let work = async {
            let begun = Instant::now();
            client.list(PODS, pods).await?;
            run.record("list-wall", begun.elapsed().as_secs_f64());
            Ok(())
        };
        cluster.read_cpu(work).await.map(|used| run.record("list", used))
    };
    run.rows(&["list", "list-wall"], list).await;
    Ok(())
}

/// Writes the pods. Counts and retries transactions that are refused for lack of memory.
async fn load(run: &Run, client: &Channel, pods: u64) -> Result<()> {
    let refused = Cell::new(0_u32);
    let write = async |n| {
        let numbers = n * PODS_PER_TXN..pods.min((n + 1) * PODS_PER_TXN);
        let request = txn(numbers.map(pod).map(Request::RequestPut));
        loop {
            match client.clone().call(Method::Txn, &request).await {
                Err(CallError::Status { code: RESOURCE_EXHAUSTED, message })
                    if message.contains("try again") =>
                {
                    refused.set(refused.get() + 1);
                }
                result => return Ok(result.map(drop)?),
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    repeat(pods.div_ceil(PODS_PER_TXN), 8, write).await?;
    check_count("keys", client.count(PODS).await?, pods)?;
    run.record("refused", refused.get().into());
    Ok(())
}
