//! `etcd-lifecycle` tests whole lifetimes of clusters: real processes, with random features, history, operator steps and faults.
//!
//! ```text
//!   seed ─► story/ ─► run/ ───────────────────────► report ─► campaign/
//!           setup     hosts, started by their flags           known or new failure, shrinking, coverage
//!           steps     steps/    the manual's commands, and faults
//!                     clients/  writes and requests, also during each step
//!                     checks/   after each step
//! ```
//!
//! `docs/internals/lifecycle.md` is the manual, and says how to add a step or a setting.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a program for a terminal")]

mod campaign;
mod known_failures;
mod mount;
mod programs;
mod report;
mod run;
mod story;
mod terminal;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Parser};
use retcd_checkers::Rng;
use retcd_go_format::duration;

use campaign::{Campaign, Coverage, REPORT_FILE, STORY_FILE};
use known_failures::KnownFailures;
use story::{Choice, Focus, Story};
use terminal::say;

/// Tests whole lifetimes of clusters. Exits with 1 if a story has a new failure or none could run, and with 2 after an error.
///
/// The programs under test are those in the directory `ETCD_PROGRAMS`, or else those beside this one.
#[derive(Debug, Parser)]
#[command(name = "etcd-lifecycle")]
enum Command {
    /// Runs the stories of consecutive seeds, then shrinks those with a new failure
    Run {
        /// Starts new stories for so long, such as 90s or 2h
        #[arg(long = "for", value_name = "DURATION", value_parser = duration::parse)]
        #[arg(required_unless_present = "stories")]
        time: Option<Duration>,
        /// Tries at most so many seeds
        #[arg(long, value_name = "COUNT")]
        stories: Option<NonZeroUsize>,
        /// The first seed [default: random]
        #[arg(long)]
        seed: Option<u64>,
        /// Shrinks for at most so long afterwards
        #[arg(long, value_name = "DURATION", value_parser = duration::parse, default_value = "15m")]
        shrink_for: Duration,
        #[command(flatten)]
        focus: FocusFlags,
        #[command(flatten)]
        flags: CampaignFlags,
    },
    /// Runs stories from files. For a single story it prints each command
    Replay {
        #[arg(required = true)]
        files: Vec<PathBuf>,
        /// Shrinks the stories with a new failure, for at most so long
        #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
        shrink_for: Option<Duration>,
        #[command(flatten)]
        flags: CampaignFlags,
    },
    /// Prints the story of a seed
    Story {
        seed: u64,
        #[command(flatten)]
        focus: FocusFlags,
    },
    /// Prints the pairs of choices that have never run together
    Coverage {
        /// The output directory of earlier runs
        #[arg(long, default_value = OUTPUT)]
        output: PathBuf,
    },
    /// Runs the story of a directory in this process, and writes its report there
    #[command(hide = true)]
    Execute { dir: PathBuf },
}

const OUTPUT: &str = "target/lifecycle";

#[derive(Debug, Args)]
struct FocusFlags {
    /// Choices that every setup has, such as mtls,2-and-arbiter
    #[arg(long, value_name = "CHOICES", value_delimiter = ',')]
    with: Vec<Choice>,
    /// Choices of which every setup has at least one, such as began-on-etcd-3.5,began-on-etcd-3.6
    #[arg(long, value_name = "CHOICES", value_delimiter = ',')]
    with_one_of: Vec<Choice>,
    /// Choices that no setup has
    #[arg(long, value_name = "CHOICES", value_delimiter = ',')]
    without: Vec<Choice>,
    /// Faults and operations that are not drawn, such as recover,set-limit
    #[arg(long, value_name = "STEPS", value_delimiter = ',')]
    without_steps: Vec<String>,
    /// Only stories about restores, backups and forked histories
    #[arg(long)]
    restores: bool,
    /// Only stories in which an operator follows the plan of `etcdctl doctor`
    #[arg(long, conflicts_with = "restores")]
    operator: bool,
}

#[derive(Debug, Args)]
struct CampaignFlags {
    /// Stories that run at the same time [default: twice the number of cores]
    #[arg(long, value_name = "COUNT")]
    jobs: Option<NonZeroUsize>,
    /// The directory for failing stories, their logs, and the coverage
    #[arg(long, default_value = OUTPUT)]
    output: PathBuf,
    /// Treats known failures as new ones
    #[arg(long)]
    strict: bool,
}

fn main() -> ExitCode {
    match execute(Command::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("Error: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Returns whether the command has succeeded.
fn execute(command: Command) -> anyhow::Result<bool> {
    match command {
        Command::Run { time, stories, seed, shrink_for, focus, flags } => {
            anyhow::ensure!(time.is_none_or(|time| !time.is_zero()), "--for must be above 0");
            let (focus, campaign) = (focus.checked()?, flags.campaign(false)?);
            let (first, begun) =
                (seed.unwrap_or_else(|| Rng::random().below(1 << 32)), Instant::now());
            let seeds = (first..=u64::MAX).take(stories.map_or(usize::MAX, NonZeroUsize::get));
            let seeds = seeds.take_while(|_| time.is_none_or(|time| begun.elapsed() < time));
            let named = |seed| (format!("seed-{seed}"), story::generate(seed, &focus));
            let findings = campaign.run(seeds.map(named))?;
            findings.print();
            if let Ok(coverage) = Coverage::read(&campaign.output) {
                say!("{}", coverage.headline());
            }
            campaign.shrink(&findings, shrink_for)?;
            Ok(findings.is_success())
        }
        Command::Replay { files, shrink_for, flags } => {
            let named = |path: &PathBuf| Ok((replay_name(path), Story::read(path)?));
            let stories = files.iter().map(named).collect::<anyhow::Result<Vec<_>>>()?;
            let campaign = flags.campaign(stories.len() == 1 && shrink_for.is_none())?;
            let findings = campaign.run(stories.into_iter())?;
            findings.print();
            shrink_for.map(|time| campaign.shrink(&findings, time)).transpose()?;
            Ok(findings.is_success())
        }
        Command::Story { seed, focus } => {
            terminal::print(story::generate(seed, &focus.checked()?));
            Ok(true)
        }
        Command::Coverage { output } => {
            terminal::print(Coverage::read(&output)?);
            Ok(true)
        }
        Command::Execute { dir } => {
            let report = run::run(&Story::read(&dir.join(STORY_FILE))?, &dir)?;
            std::fs::write(dir.join(REPORT_FILE), serde_json::to_vec(&report)?)?;
            Ok(true)
        }
    }
}

/// A story from the output directory is named after its directory.
fn replay_name(path: &Path) -> String {
    let is_output = path.file_name().is_some_and(|name| name == STORY_FILE);
    let name = if is_output { path.parent().and_then(Path::file_name) } else { path.file_stem() };
    format!("replay-{}", name.unwrap_or_default().to_string_lossy())
}

impl FocusFlags {
    fn checked(self) -> anyhow::Result<Focus> {
        let focus = Focus {
            with: self.with.into_iter().collect(),
            with_one_of: self.with_one_of,
            without: self.without.into_iter().collect(),
            without_steps: self.without_steps,
            has_only_restores: self.restores,
            has_operator: self.operator,
        };
        focus.check().map(|()| focus)
    }
}

impl CampaignFlags {
    fn campaign(self, is_verbose: bool) -> anyhow::Result<Campaign> {
        programs::check()?;
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        Ok(Campaign {
            output: self.output,
            jobs: self.jobs.map_or(2 * cores, NonZeroUsize::get),
            known: if self.strict { KnownFailures::default() } else { KnownFailures::listed() },
            is_verbose,
        })
    }
}
