//! Three members in pods with memory limits. A member that exits is counted and started again.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use retcd_testkit::{CLUSTER_TIMEOUT, MemberFault, Process, clean_command};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::Outcome;
use super::clients::Clients;
use super::round::{Event, Round};
use crate::deployment::plan;

const POLL: Duration = Duration::from_millis(50);
/// How long a member stays down after it was killed for memory.
const BACKOFF: Duration = Duration::from_secs(2);
/// How long an event lasts.
const OUTAGE: Duration = Duration::from_secs(5);
const SLOW_DISK_BYTES_PER_SECOND: u64 = 10_000_000;
/// Few entries are retained, so that a member that returns often needs a snapshot.
const FLAGS: [&str; 2] = ["--snapshot-count=5000", "--snapshot-catchup-entries=1000"];
/// etcd ignores these variables.
const BACKUP: [(&str, &str); 3] = [
    ("ETCD_BACKUP_COPY_INTERVAL", "2m"),
    ("ETCD_BACKUP_MAX_AGE", "5m"),
    ("ETCD_BACKUP_MAX_COPIES", "2"),
];

/// The fields are dropped in order: clients, processes, and then their disks.
pub(super) struct Cluster {
    runtime: Runtime,
    clients: Arc<Clients>,
    members: retcd_testkit::Cluster,
    /// When each member may start again, if it is down.
    restarts: [Instant; 3],
    backup: TempDir,
    outcome: Outcome,
}

impl Cluster {
    /// `limits` are in MiB.
    pub(super) fn start(binary: &Path, limits: [u64; 3], small_keys: u64) -> anyhow::Result<Self> {
        ensure!(binary.is_file(), "{} does not exist", binary.display());
        let backup = TempDir::new()?;
        let plan = plan(binary)
            .in_pods(Duration::ZERO)
            .with_args(&FLAGS)
            .with_environment(&BACKUP.map(|(name, value)| (name, value.to_owned())))
            .with_environment(&[("ETCD_BACKUP_URL", backup.path().display().to_string())]);
        let mut members = retcd_testkit::Cluster::prepare(plan);
        for (slot, limit) in limits.into_iter().enumerate() {
            members.plan_mut(slot).memory_limit = Some(limit << 20);
            members.plan_mut(slot).volumes.push(backup.path().to_owned());
        }
        members.start_all();
        let clients = Arc::new(Clients::new(&members, small_keys));
        let mut cluster = Cluster {
            runtime: Runtime::new()?,
            clients: clients.clone(),
            members,
            restarts: [Instant::now(); 3],
            backup,
            outcome: Outcome::default(),
        };
        ensure!(
            cluster.settle(CLUSTER_TIMEOUT),
            "no cluster forms:\n{}",
            cluster.outcome.last_exit
        );
        for slot in 0..3 {
            cluster.runtime.spawn(clients.clone().keep_lease(slot));
        }
        Ok(cluster)
    }

    pub(super) fn run(&mut self, round: Round, settle_timeout: Duration) -> Outcome {
        let (began, target) = (Instant::now(), round.target);
        match round.event {
            Event::SlowDisk => self.limit_disk(target, SLOW_DISK_BYTES_PER_SECOND),
            Event::CatchUp => self.kill_until(target, began + OUTAGE),
            Event::Pause if self.members.try_process(target).is_some() => {
                self.members.inject(target, MemberFault::Pause);
            }
            Event::Pause
            | Event::Nothing
            | Event::Restart
            | Event::Defragmentation
            | Event::Snapshot
            | Event::Leadership => {}
        }
        let load = self.runtime.spawn(self.clients.clone().run(round));
        self.supervise_until(|| began.elapsed() >= OUTAGE / 5);
        if round.event == Event::Restart {
            self.kill_until(target, began);
        }
        self.supervise_until(|| began.elapsed() >= OUTAGE);
        if self.members.try_process(target).is_some() {
            self.members.heal(target);
        }
        self.supervise_until(|| load.is_finished());
        self.runtime.block_on(load).expect("no client panics");
        if round.event == Event::SlowDisk {
            self.limit_disk(target, 1 << 40);
        }
        self.outcome.unsettled += u64::from(!self.settle(settle_timeout));
        self.take_outcome()
    }

    /// Writes the keys of these rounds to an empty cluster. Its outcome is not counted.
    pub(super) fn refill(&mut self, rounds: &[Round], settle_timeout: Duration) {
        let load = self.runtime.spawn(self.clients.clone().refill(rounds.to_vec()));
        self.supervise_until(|| load.is_finished());
        self.runtime.block_on(load).expect("no client panics");
        self.settle(settle_timeout);
        self.take_outcome();
    }

    pub(super) fn verify_backup(&mut self, etcdutl: &Path) -> anyhow::Result<()> {
        for slot in 0..3 {
            if let Some(process) = self.members.try_process(slot) {
                process.terminate();
                process.wait(CLUSTER_TIMEOUT);
            }
        }
        let mut verify = clean_command(etcdutl);
        let output = verify.args(["backup", "verify"]).arg(self.backup.path()).output()?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "the backup is not restorable: {text}");
        Ok(())
    }

    fn take_outcome(&mut self) -> Outcome {
        let Outcome { kills, peaks, unsettled, last_exit, .. } = std::mem::take(&mut self.outcome);
        Outcome { kills, peaks, unsettled, last_exit, ..self.clients.take_outcome() }
    }

    fn kill_until(&mut self, slot: usize, restart: Instant) {
        self.members.take_process(slot);
        self.restarts[slot] = restart;
    }

    fn limit_disk(&mut self, slot: usize, bytes_per_second: u64) {
        let dir = self.members.data_dir(slot).with_file_name("");
        if let Some(process) = self.members.try_process(slot)
            && let Err(error) = process.limit_disk(&dir, bytes_per_second)
        {
            println!("  skipped: cannot limit the disk of m{slot}: {error}");
        }
    }

    /// Returns true once all members serve linearizable reads.
    fn settle(&mut self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let reads = self.runtime.spawn(self.clients.clone().read_at_all_members());
        self.supervise_until(|| reads.is_finished() || Instant::now() >= deadline);
        let has_settled = reads.is_finished();
        reads.abort();
        has_settled
    }

    fn supervise_until(&mut self, is_done: impl Fn() -> bool) {
        loop {
            (0..3).for_each(|slot| self.supervise(slot));
            if is_done() {
                return;
            }
            std::thread::sleep(POLL);
        }
    }

    fn supervise(&mut self, slot: usize) {
        if let Some(process) = self.members.try_process(slot) {
            let peak = &mut self.outcome.peaks[slot];
            *peak = anonymous_mebibytes(process).unwrap_or(0).max(*peak);
            if let Some(status) = process.ended() {
                self.outcome.kills[slot] += 1;
                self.outcome.last_exit =
                    format!("m{slot} ended, {status}:\n{}", process.last_lines(5));
                self.kill_until(slot, Instant::now() + BACKOFF);
            }
        } else if self.restarts[slot] <= Instant::now() {
            self.members.start_again(slot);
        }
    }
}

fn anonymous_mebibytes(process: &Process) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id())).ok()?;
    let size = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB"))?;
    Some(size.trim().parse::<u64>().ok()? >> 10)
}
