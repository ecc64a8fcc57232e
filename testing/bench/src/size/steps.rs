//! The operations of a run, and their order.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use retcd_api::etcdserverpb::{
    DefragmentRequest, HashKvRequest, HashKvResponse, MemberAddRequest, MemberAddResponse,
    MemberPromoteRequest, MemberRemoveRequest, MoveLeaderRequest, SnapshotRequest,
};
use tokio::time::sleep;

use super::data_set::DataSet;
use super::members::{MEMBERS, POLL_INTERVAL, retry};
use super::monitor::monitor;
use super::table::{Hash, Row};
use super::writes::Writes;
use crate::client::Method;
use crate::cluster::Cluster;
use crate::report::millis;

/// Logged by etcd and retcd for each database that a member receives.
const COPY_MESSAGE: &str = "applying snapshot";
const BACKUP_MESSAGE: &str = "the backup has a new copy of the database";
/// A member that needs more copies of the database does not catch up under the writes.
const COPIES_MAX: u64 = 4;

/// Whether the affected member of a step receives writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Member {
    Serving(usize),
    Offline(usize),
}

pub(super) struct Steps<'a> {
    cluster: &'a Cluster,
    writes: Writes,
    rows: &'a mut Vec<Row>,
}

impl<'a> Steps<'a> {
    pub(super) fn new(cluster: &'a Cluster, data: DataSet, rows: &'a mut Vec<Row>) -> Result<Self> {
        Ok(Steps { cluster, writes: Writes::new(data)?, rows })
    }

    /// Takes all steps, or those up to the first that fails. No write is in flight afterwards.
    pub(super) async fn run(mut self, baseline: Duration, has_backup: bool) -> Result<()> {
        use Member::{Offline, Serving};
        let cluster = self.cluster;
        let after_leader =
            async |offset| anyhow::Ok((cluster.leader().await?.0 + offset) % MEMBERS);

        for name in ["warm-up", "baseline"] {
            let wait = async |_| {
                sleep(baseline).await;
                Ok(())
            };
            self.step(name, Serving(after_leader(0).await?), wait).await?;
        }
        let follower = Offline(after_leader(1).await?);
        self.step("restart", follower, async |member| restart(cluster, member, &[]).await).await?;
        let follower = Offline(after_leader(2).await?);
        self.step("replace", follower, async |member| replace(cluster, member).await).await?;

        let compact = async |member| cluster.connect(member).await?.compact().await;
        self.step("compact", Serving(after_leader(0).await?), compact).await?;
        for member in 0..MEMBERS {
            let hash = async |member| hash(cluster, member, 0).await.map(drop);
            self.step("hash", Serving(member), hash).await?;
        }
        let snapshot = async |member| {
            let mut channel = cluster.connect(member).await?;
            Ok(channel.call_streaming(Method::Snapshot, &SnapshotRequest {}, |_| Ok(())).await?)
        };
        self.step("snapshot", Serving(after_leader(0).await?), snapshot).await?;
        for member in 0..MEMBERS {
            let defragment = async |member| {
                cluster.connect(member).await?.send(Method::Defragment, &DefragmentRequest {}).await
            };
            self.step("defragment", Serving(member), defragment).await?;
        }
        if has_backup {
            self.backup(after_leader(1).await?).await?;
        }
        Ok(())
    }

    /// Only a leader begins a backup, and no request triggers a copy. So a follower restarts with
    /// a backup directory, and then becomes the leader.
    async fn backup(&mut self, follower: usize) -> Result<()> {
        let cluster = self.cluster;
        let dir = std::path::absolute(cluster.dir().join("backup"))?;
        let flags = [format!("--backup-url={}", dir.display())];
        let enable = async |member| restart(cluster, member, &flags).await;
        self.step("enable backup", Member::Offline(follower), enable).await?;

        let mut copies = cluster.count_in_log(follower, BACKUP_MESSAGE)?;
        // Raft drops proposals during a transfer, so it happens between two steps.
        let transfer = MoveLeaderRequest { target_id: cluster.member_id(follower).await? };
        let leader = cluster.connect(cluster.leader().await?.0).await?;
        leader.send(Method::MoveLeader, &transfer).await?;
        let copy = async |_| {
            while copies.get()? == 0 {
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        self.step("backup", Member::Serving(follower), copy).await
    }

    /// Runs `operation` on a member under writes, and adds its row, also if it fails.
    async fn step(
        &mut self,
        name: &'static str,
        member: Member,
        operation: impl AsyncFnOnce(usize) -> Result<()>,
    ) -> Result<()> {
        let (Member::Serving(affected) | Member::Offline(affected)) = member;
        let cluster = self.cluster;
        let (leader, term) = cluster.leader().await?;
        let role = if affected == leader { "leader" } else { "follower" };
        let title = format!("{} ({role})", cluster.flags(affected).name);
        eprintln!("{name}: {title}");
        let mut copies = cluster.count_in_log(affected, COPY_MESSAGE)?;
        let targets = (0..MEMBERS).filter(|&index| member != Member::Offline(index));
        self.writes
            .switch(targets.map(|index| cluster.endpoint(index)).collect::<Result<_>>()?)
            .await?;

        let begun = Instant::now();
        let (peaks, result) = monitor(cluster, affected, operation(affected)).await;
        let seconds = begun.elapsed().as_secs_f64();
        let tally = self.writes.switch(Vec::new()).await?;

        let latency_ms = |quantile| millis(tally.latencies.value_at_quantile(quantile));
        let other = (0..MEMBERS).find(|&index| index != affected && index != leader);
        // After a failure there may be no leader to wait for.
        let last_term = if result.is_ok() { Some(cluster.leader().await?.1) } else { None };
        self.rows.push(Row {
            step: name,
            member: title,
            seconds,
            writes: tally.requests,
            failed_writes: tally.errors,
            p50_ms: latency_ms(0.5),
            p99_ms: latency_ms(0.99),
            max_ms: latency_ms(1.0),
            peak: peaks[affected],
            other_peak: peaks[other.expect("there are three members")],
            copies: copies.get()?,
            leader_changes: last_term.map(|last| last.saturating_sub(term)),
            first_error: tally.first_error,
        });
        result.with_context(|| format!("step {name} failed"))
    }
}

async fn restart(cluster: &Cluster, member: usize, flags: &[String]) -> Result<()> {
    cluster.stop(member).await?;
    start_and_catch_up(cluster, member, flags).await
}

/// Replaces a member with one that has the same name and ports, and no data.
async fn replace(cluster: &Cluster, member: usize) -> Result<()> {
    let id = cluster.member_id(member).await?;
    let other = cluster.connect((member + 1) % MEMBERS).await?;
    // A removed member exits by itself, so it is stopped first.
    cluster.kill(member);
    std::fs::remove_dir_all(cluster.flags(member).data_dir).context("cannot delete the data")?;
    // The cluster refuses changes until its members have been connected for a few seconds.
    retry(async || other.send(Method::MemberRemove, &MemberRemoveRequest { id }).await).await?;
    let peer_ur_ls = vec![cluster.flags(member).advertised_peer_url];
    let add = MemberAddRequest { peer_ur_ls, is_learner: true };
    let added: MemberAddResponse =
        retry(async || other.request(Method::MemberAdd, &add).await).await?;
    let id = added.member.context("the response lacks the new member")?.id;
    // Linearizable reads ensure that both members know the learner before it asks them.
    for index in (0..MEMBERS).filter(|&index| index != member) {
        retry(async || cluster.connect(index).await?.revision().await).await?;
    }
    start_and_catch_up(cluster, member, &["--initial-cluster-state=existing".to_owned()]).await?;
    retry(async || other.send(Method::MemberPromote, &MemberPromoteRequest { id }).await).await?;
    retry(async || cluster.connect(member).await?.revision().await).await.map(drop)
}

/// Starts a member, and waits until it has applied what was committed a moment before.
async fn start_and_catch_up(cluster: &Cluster, member: usize, flags: &[String]) -> Result<()> {
    let mut copies = cluster.count_in_log(member, COPY_MESSAGE)?;
    cluster.spawn(member, flags)?;
    loop {
        let committed = cluster.status((member + 1) % MEMBERS).await?.raft_index;
        sleep(POLL_INTERVAL).await;
        // A starting member may accept the connection long before it responds.
        let status = tokio::time::timeout(POLL_INTERVAL * 10, cluster.status(member)).await;
        if matches!(status, Ok(Ok(status)) if status.raft_applied_index >= committed) {
            return Ok(());
        }
        ensure!(copies.get()? <= COPIES_MAX, "no catch-up after {COPIES_MAX} database copies");
    }
}

/// Hashes the keys up to `revision`, or all for 0.
async fn hash(cluster: &Cluster, member: usize, revision: i64) -> Result<HashKvResponse> {
    cluster.connect(member).await?.request(Method::HashKv, &HashKvRequest { revision }).await
}

/// The hashes of all members at one revision.
pub(super) async fn final_hashes(cluster: &Cluster) -> Result<Vec<Hash>> {
    eprintln!("comparing the hashes");
    let revision_of =
        async |member| retry(async || cluster.connect(member).await?.revision().await).await;
    let revision = revision_of(0).await?;
    let mut hashes = Vec::new();
    for member in 0..MEMBERS {
        // The linearizable read returns when the member has the revision.
        revision_of(member).await?;
        let response = monitor(cluster, member, hash(cluster, member, revision)).await.1?;
        let HashKvResponse { hash, compact_revision, .. } = response;
        hashes.push(Hash { revision, compact_revision, hash });
    }
    Ok(hashes)
}
