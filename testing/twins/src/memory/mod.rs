//! `etcd-twins memory`: the same rounds of load and maintenance on retcd and etcd, in small pods.
//!
//! A run fails if a retcd member is killed or does not catch up, a lease expires, or the backup is
//! not restorable. It also fails if a request fails at retcd in a round that etcd serves completely.
//!
//! A killed etcd member is often killed again at each start. Its cluster is then replaced by a new
//! one with the same keys, so that the later rounds still compare something.

mod clients;
mod cluster;
mod round;

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use retcd_checkers::Rng;
use retcd_testkit::Pods;

use self::cluster::Cluster;
use self::round::Round;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// [default: random]
    #[arg(long)]
    seed: Option<u64>,
    #[arg(long, default_value_t = 60)]
    minutes: u64,
    /// The memory limits of the three members, in MiB
    #[arg(long, value_delimiter = ',', default_value = "128,256,1024")]
    limits: Vec<u64>,
    /// The number of keys with small values. 240,000 nearly fill the index at 128 MiB
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(500..))]
    small_keys: u64,
    /// Directory with retcd's `etcd` and `etcdutl` [default: that of this program]
    #[arg(long)]
    members: Option<PathBuf>,
    /// Directory with the `etcd` of etcd 3.7.4
    #[arg(long, env = "ETCD_REAL")]
    etcd: PathBuf,
}

/// What a cluster has done in one or more rounds.
#[derive(Default, Clone)]
struct Outcome {
    /// By member: exits that the test has not caused.
    kills: [u64; 3],
    /// By member: the most anonymous memory, in MiB.
    peaks: [u64; 3],
    rounds_with_kills: u64,
    /// Rounds without a kill or an error.
    served_rounds: u64,
    served: u64,
    /// Requests that have ended with `ResourceExhausted`.
    refused: u64,
    failed: u64,
    expired_leases: u64,
    /// Rounds after which a member has not caught up in time.
    unsettled: u64,
    /// The last refusal, or else an error.
    error: String,
    /// The end of the log of the member that has exited last.
    last_exit: String,
}

impl Outcome {
    fn add(&mut self, other: &Outcome) {
        for slot in 0..3 {
            self.kills[slot] += other.kills[slot];
            self.peaks[slot] = self.peaks[slot].max(other.peaks[slot]);
        }
        self.rounds_with_kills += u64::from(other.kills != [0; 3]);
        self.served_rounds += u64::from(other.has_served_all());
        self.served += other.served;
        self.refused += other.refused;
        self.failed += other.failed;
        self.expired_leases += other.expired_leases;
        self.unsettled += other.unsettled;
    }

    fn has_served_all(&self) -> bool {
        self.kills == [0; 3] && self.refused + self.failed == 0
    }

    /// What retcd has done wrong in a round, given etcd's outcome.
    fn findings(&self, etcd: &Outcome) -> impl Iterator<Item = &'static str> {
        let has_errors = self.refused + self.failed > 0;
        let checks = [
            (self.kills != [0; 3], "a member was killed"),
            (self.expired_leases > 0, "a lease has expired"),
            (self.unsettled > 0, "a member has not caught up"),
            (has_errors && etcd.has_served_all(), "requests that etcd serves have failed"),
        ];
        checks.into_iter().filter_map(|(has_failed, text)| has_failed.then_some(text))
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Outcome { kills, peaks, served, refused, failed, expired_leases, error, .. } = self;
        write!(
            out,
            "kills {kills:?}, peak MiB {peaks:?}, served {served}, refused {refused}, \
             failed {failed}, expired leases {expired_leases} {error}"
        )
    }
}

/// A cluster on a thread of its own. Its containers end with the thread that has started them.
struct Twin {
    rounds: Sender<Round>,
    outcomes: Receiver<Outcome>,
    thread: JoinHandle<anyhow::Result<()>>,
}

impl Twin {
    fn start(programs: PathBuf, limits: [u64; 3], small_keys: u64, is_retcd: bool) -> Self {
        let ((rounds, next_rounds), (report, outcomes)) = (channel(), channel());
        let thread = std::thread::spawn(move || {
            let settle_timeout = Duration::from_secs(if is_retcd { 120 } else { 10 });
            let start = || Cluster::start(&programs.join("etcd"), limits, small_keys);
            let (mut cluster, mut past) = (start()?, Vec::new());
            for round in next_rounds {
                let outcome = cluster.run(round, settle_timeout);
                past.push(round);
                if !is_retcd && outcome.unsettled > 0 {
                    drop(cluster);
                    cluster = start()?;
                    cluster.refill(&past, settle_timeout);
                }
                report.send(outcome)?;
            }
            if is_retcd { cluster.verify_backup(&programs.join("etcdutl")) } else { Ok(()) }
        });
        Twin { rounds, outcomes, thread }
    }

    fn end(self) -> anyhow::Result<()> {
        drop(self.rounds);
        self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

pub(crate) fn run(options: &Options, own_dir: &Path) -> anyhow::Result<ExitCode> {
    ensure!(Pods::are_available(), "this needs {}", Pods::NEEDS);
    let limits = <[u64; 3]>::try_from(&options.limits[..]).context("--limits takes three sizes")?;
    let members = options.members.as_deref().unwrap_or(own_dir);
    let seed = options.seed.unwrap_or_else(|| Rng::random().below(1_000_000));
    println!("seed {seed}, limits {limits:?} MiB");
    let [etcd, retcd] = [(&*options.etcd, false), (members, true)]
        .map(|(dir, is_retcd)| Twin::start(dir.to_owned(), limits, options.small_keys, is_retcd));
    let (mut totals, mut findings) = (<[Outcome; 2]>::default(), Vec::new());
    let end = Instant::now() + Duration::from_secs(60 * options.minutes);
    for round in Round::all(seed).take_while(|_| Instant::now() < end) {
        println!("{round}");
        let _ = (etcd.rounds.send(round), retcd.rounds.send(round));
        let (Ok(theirs), Ok(ours)) = (etcd.outcomes.recv(), retcd.outcomes.recv()) else { break };
        println!("  etcd:  {theirs}\n  retcd: {ours}");
        for finding in ours.findings(&theirs) {
            println!("  finding: {finding}\n{}", ours.last_exit);
            findings.push(format!("{round}: {finding}"));
        }
        totals[0].add(&theirs);
        totals[1].add(&ours);
    }
    findings
        .extend([etcd, retcd].into_iter().filter_map(|twin| Some(twin.end().err()?.to_string())));
    println!();
    for (name, total) in ["etcd: ", "retcd:"].into_iter().zip(&totals) {
        let Outcome { rounds_with_kills, served_rounds, .. } = total;
        println!("{name} {served_rounds} rounds served, {rounds_with_kills} with kills; {total}");
    }
    println!("findings: {}", findings.len());
    for finding in &findings {
        println!("  {finding}");
    }
    Ok(if findings.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
