//! A run: one story, executed with real processes.
//!
//! The run keeps a model of what it has done to each host ([`host::State`]). From that model alone it derives what the manual
//! promises: whether the cluster must serve, who must be a member, which writes must exist. Faults last until a later step ends
//! them, so most steps meet a cluster that is already degraded.
//!
//! A violation that leaves the model true, such as a missing warning, is recorded and the story goes on. Any other ends it.

mod backup_location;
mod checks;
mod clients;
mod commands;
mod host;
mod hosts;
mod monitor;
mod scheduler;
mod settings;
mod steps;
mod stop;

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use retcd_checkers::Rng;
use retcd_testkit::{Links, Pods, sandbox};
use tempfile::TempDir;
use tokio::sync::watch;

use crate::programs;
use crate::report::{Report, Violation};
use crate::story::{Choice, Comeback, Outage, Program, Step, Story};
use checks::Expected;
use clients::{Background, Ledger, User};
use host::Host;
use scheduler::Scheduler;
use settings::{SLOW_ROUND_TRIP, Settings};
use steps::Lineage;
use stop::{Finding, Outcome, Stop};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// For whatever the manual promises without naming a time. Long, because several stories share a machine.
const PATIENCE: Duration = Duration::from_secs(45);

struct Run {
    settings: Settings,
    hosts: Vec<Host>,
    links: Option<Links>,
    /// In stories whose hosts are pods.
    scheduler: Option<Scheduler>,
    /// The id of the cluster, unless it is being made.
    cluster_id: watch::Sender<Option<u64>>,
    /// All encryption keys so far.
    keys: Vec<String>,
    users: Vec<User>,
    ledger: Ledger,
    background: Option<Background>,
    expected: Expected,
    /// The etcd release whose cluster version the retcd members hold.
    held_release: Option<Program>,
    lineage: Lineage,
    /// During an incident the model does not predict what members do, so any of them may exit.
    has_incident: bool,
    /// A member has been given other data than the rest.
    has_diverged: bool,
    /// Pairs of hosts that cannot reach each other.
    cut_links: Vec<[usize; 2]>,
    rng: Rng,
    step: String,
    steps_begun: usize,
    report: Report,
    begun: Instant,
    log_dir: PathBuf,
    /// The disks of all hosts. It is dropped last.
    dir: TempDir,
}

/// Runs a story. The logs of its hosts are written to a directory, and its own to stdout.
pub(crate) fn run(story: &Story, log_dir: &Path) -> anyhow::Result<Report> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let _inside = runtime.enter();
    let mut run = Run::new(story, log_dir)?;
    match runtime.block_on(Box::pin(run.tell(story))) {
        Ok(()) => {}
        Err(Stop::Skipped(reason) | Stop::Ended(reason)) => run.log(format_args!("end: {reason}")),
        Err(Stop::Lacks(what)) => run.report.lacks.push(what),
        Err(Stop::Unmet(finding) | Stop::Violated(finding)) => run.record(finding),
    }
    Ok(std::mem::take(&mut run.report))
}

impl Run {
    fn new(story: &Story, log_dir: &Path) -> anyhow::Result<Self> {
        let dir = TempDir::new()?;
        let is_slow = story.setup.contains(&Choice::SlowLinks);
        // A proxy accepts connections for a member that is down, which a real network does not. So only these stories have one.
        let links = (is_slow || story.steps.iter().any(needs_links)).then(Links::new);
        if let Some(links) = links.as_ref().filter(|_| is_slow) {
            links.set_round_trip(SLOW_ROUND_TRIP);
        }
        let has_pods = story.setup.contains(&Choice::Pods) && Pods::are_available();
        let scheduler = has_pods.then(Scheduler::new);
        Ok(Run {
            settings: Settings::new(
                &story.setup,
                dir.path(),
                scheduler.as_ref().map(Scheduler::pods),
            ),
            scheduler,
            hosts: Vec::new(),
            links,
            cluster_id: watch::Sender::new(None),
            keys: Vec::new(),
            users: Vec::new(),
            ledger: Ledger::default(),
            background: None,
            expected: Expected::default(),
            held_release: None,
            lineage: Lineage::Chain,
            has_incident: false,
            has_diverged: false,
            cut_links: Vec::new(),
            rng: Rng::from_seed(story.seed),
            step: "setup".to_owned(),
            steps_begun: 0,
            report: Report::default(),
            begun: Instant::now(),
            log_dir: log_dir.to_owned(),
            dir,
        })
    }

    async fn tell(&mut self, story: &Story) -> Outcome {
        require_program(story.origin())?;
        if self.settings.has(Choice::SmallDisk) {
            require_sandbox()?;
        }
        if self.settings.has(Choice::Pods) && self.scheduler.is_none() {
            return Err(Stop::Lacks(Pods::NEEDS.to_owned()));
        }
        self.report.choices.clone_from(&story.setup);
        Box::pin(self.set_up(story.origin())).await?;
        for (position, step) in story.steps.iter().enumerate() {
            (self.step, self.steps_begun) = (step.to_string(), position + 1);
            // Removing other steps leaves the random numbers of this one unchanged.
            let repeats = story.steps[..position].iter().filter(|other| *other == step).count();
            let mix = |seed, byte| Rng::from_seed(seed ^ u64::from(byte)).number();
            self.rng =
                Rng::from_seed(self.step.bytes().fold(story.seed ^ (repeats as u64) << 32, mix));
            self.log(format_args!("== {step}"));
            let result = Box::pin(self.execute(*step)).await;
            self.report.skipped_steps +=
                usize::from(matches!(result, Err(Stop::Skipped(_) | Stop::Lacks(_))));
            match result {
                Err(Stop::Skipped(reason)) => self.log(format_args!("skipped: {reason}")),
                Err(Stop::Lacks(what)) => {
                    self.log(format_args!("skipped: it needs {what}"));
                    self.report.lacks.push(what);
                }
                result => result?,
            }
            self.check().await?;
            Box::pin(self.finish_hold()).await?;
        }
        if let Some(Step::Incident { .. }) = story.steps.last() {
            // The step has read all values and killed a voter.
            return Ok(());
        }
        "the end".clone_into(&mut self.step);
        self.log("== the end");
        Box::pin(self.finish()).await
    }

    /// Repeats an attempt until it no longer returns [`Stop::Unmet`], and supervises the hosts meanwhile.
    async fn until<T>(
        &mut self,
        patience: Duration,
        mut attempt: impl AsyncFnMut(&mut Run) -> Outcome<T>,
    ) -> Outcome<T> {
        let begun = Instant::now();
        loop {
            self.supervise()?;
            let is_last = begun.elapsed() > patience;
            match Box::pin(attempt(self)).await {
                Err(Stop::Unmet(finding)) if is_last => return Err(Stop::Violated(finding)),
                // Soon at first, and rarely enough later that repeated commands do not fill the log.
                Err(Stop::Unmet(_)) => {
                    let pause = (begun.elapsed() / 4).clamp(POLL_INTERVAL, 8 * POLL_INTERVAL);
                    tokio::time::sleep(pause).await;
                }
                result => return result,
            }
        }
    }

    /// Lets the clients work for a while, and supervises the hosts meanwhile.
    async fn dwell(&mut self, time: Duration) -> Outcome {
        let begun = Instant::now();
        while begun.elapsed() < time {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.supervise()?;
        }
        Ok(())
    }

    /// Notes for the coverage that a step has this effect.
    fn cover(&mut self, choice: Choice) {
        self.report.choices.insert(choice);
    }

    /// Records a violation, unless there was one with the same summary.
    fn record(&mut self, Finding { summary, detail }: Finding) {
        if self.has_recorded(&summary) {
            return;
        }
        self.log(format_args!("VIOLATION: {summary}: {detail}"));
        let (step, choices) = (self.step.clone(), self.report.choices.clone());
        let steps_begun = self.steps_begun;
        self.report.violations.push(Violation { summary, detail, step, steps_begun, choices });
    }

    fn has_recorded(&self, summary: &str) -> bool {
        self.report.violations.iter().any(|violation| violation.summary == summary)
    }

    fn log(&self, line: impl Display) {
        println!("{:6.1} {line}", self.begun.elapsed().as_secs_f64());
    }
}

fn needs_links(step: &Step) -> bool {
    if let Step::Incident { fault, and, .. } = step {
        return fault.is_of_network() || and.is_of_network();
    }
    matches!(
        step,
        Step::Fail { by: Outage::Partition, .. } | Step::Return { how: Comeback::Narrow, .. }
    )
}

fn require_program(program: Program) -> Outcome {
    let lack = || {
        Stop::Lacks(format!(
            "{program} in the variable {}, as docs/internals/lifecycle.md says",
            programs::variable(program)
        ))
    };
    programs::directory(program).map(drop).ok_or_else(lack)
}

fn require_sandbox() -> Outcome {
    if sandbox::is_inside() { Ok(()) } else { Err(Stop::Lacks(sandbox::NEEDS.to_owned())) }
}
