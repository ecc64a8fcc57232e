//! Campaigns: many stories, each in a process and a sandbox of its own, and what their reports add up to.
//!
//! The output directory gets `NAME/story`, `NAME/log` and the logs of the hosts for each new failure and for the first story
//! of each known one, and `NAME/shrunk.story` after shrinking.

mod coverage;
mod interrupt;
mod shrink;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use anyhow::Context;
use tempfile::TempDir;

use crate::known_failures::KnownFailures;
use crate::report::{Report, Violation};
use crate::sandbox;
use crate::story::Story;

pub(crate) use coverage::Coverage;

/// The names of files in the directory of a story.
pub(crate) const STORY_FILE: &str = "story";
pub(crate) const REPORT_FILE: &str = "report.json";
const LOG_FILE: &str = "log";
const SHRUNK_FILE: &str = "shrunk.story";

#[derive(Debug)]
pub(crate) struct Campaign {
    pub(crate) output: PathBuf,
    /// Stories that run at the same time.
    pub(crate) jobs: usize,
    pub(crate) known: KnownFailures,
    /// Whether the log of each story is printed as it runs.
    pub(crate) is_verbose: bool,
}

/// What the stories of a campaign have found.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    stories: usize,
    /// By name, how many stories have shown each known failure.
    known: BTreeMap<String, usize>,
    /// By summary, the stories with a new failure.
    new: BTreeMap<String, Vec<Failure>>,
    lacks: BTreeSet<String>,
}

#[derive(Debug)]
struct Failure {
    name: String,
    story: Story,
    violation: Violation,
}

impl Campaign {
    /// Runs named stories until there are no more.
    pub(crate) fn run(
        &self,
        stories: impl Iterator<Item = (String, Story)> + Send,
    ) -> anyhow::Result<Findings> {
        self.create_output()?;
        interrupt::catch()?;
        let stories = stories.take_while(|_| !interrupt::has_happened());
        let (stories, mut findings) = (Mutex::new(stories), Findings::default());
        let next = || stories.lock().unwrap_or_else(PoisonError::into_inner).next();
        std::thread::scope(|scope| {
            let (sender, results) = mpsc::channel();
            for _ in 0..self.jobs {
                let sender = sender.clone();
                scope.spawn(move || {
                    while let Some((name, story)) = next() {
                        let begun = Instant::now();
                        let result = self.execute(&story);
                        // The receiver is gone after an error.
                        if sender.send((name, story, result, begun.elapsed())).is_err() {
                            return;
                        }
                    }
                });
            }
            drop(sender);
            results.into_iter().filter(|_| !interrupt::has_happened()).try_for_each(
                |(name, story, result, time)| {
                    let (dir, report) = result.with_context(|| format!("cannot run {name}"))?;
                    self.account(&mut findings, &name, &story, (dir, report), time)
                },
            )
        })?;
        Ok(findings)
    }

    fn create_output(&self) -> anyhow::Result<()> {
        let created = std::fs::create_dir_all(&self.output);
        created.with_context(|| format!("cannot create {}", self.output.display()))
    }

    /// Runs a story in a child process. Returns the directory with its logs, and its report.
    fn execute(&self, story: &Story) -> anyhow::Result<(TempDir, Report)> {
        let dir = tempfile::Builder::new().prefix("running-").tempdir_in(&self.output)?;
        std::fs::write(dir.path().join(STORY_FILE), story.to_string())?;
        let mut command = sandbox::command(&std::env::current_exe()?);
        // It is removed here, also if the child crashes.
        let scratch = TempDir::with_prefix("etcd-lifecycle-")?;
        command.arg("execute").arg(dir.path()).env("TMPDIR", scratch.path());
        let log = std::fs::File::create(dir.path().join(LOG_FILE))?;
        if !self.is_verbose {
            command.stdout(log.try_clone()?).stderr(log);
        }
        let status = command.status()?;
        interrupt::notice(status);
        let report = match std::fs::read(dir.path().join(REPORT_FILE)) {
            Ok(json) => serde_json::from_slice(&json)?,
            Err(_) => Report {
                violations: vec![Violation {
                    summary: "the tester has crashed".to_owned(),
                    detail: format!("{status}; see its log"),
                    step: "an unknown step".to_owned(),
                    steps_begun: story.steps.len(),
                    choices: story.setup.clone(),
                }],
                ..Report::default()
            },
        };
        Ok((dir, report))
    }

    fn account(
        &self,
        findings: &mut Findings,
        name: &str,
        story: &Story,
        (dir, report): (TempDir, Report),
        time: Duration,
    ) -> anyhow::Result<()> {
        let was_skipped = report.choices.is_empty() && report.violations.is_empty();
        let verdict = match (was_skipped, report.violations.is_empty()) {
            (true, _) => "skipped",
            (false, true) => "passed",
            (false, false) => "has violations",
        };
        println!("{name}: {verdict} ({} s)", time.as_secs());
        findings.lacks.extend(report.lacks);
        if was_skipped {
            return Ok(());
        }
        findings.stories += 1;
        coverage::record(&self.output, &report.choices)?;
        let (mut is_kept, mut seen) = (false, BTreeSet::new());
        for violation in report.violations {
            let Some(known) = self.known.name_of(&violation) else {
                println!("  NEW {violation}");
                is_kept = true;
                let same = findings.new.entry(violation.summary.clone()).or_default();
                same.push(Failure { name: name.to_owned(), story: story.clone(), violation });
                continue;
            };
            if seen.insert(known) {
                println!("  known failure: {known}");
                let count = findings.known.entry(known.to_owned()).or_default();
                *count += 1;
                is_kept |= *count == 1;
            }
        }
        if is_kept {
            let place = self.output.join(name);
            // Only what an earlier campaign has left there is replaced.
            if place.join(STORY_FILE).exists() {
                std::fs::remove_dir_all(&place)?;
            }
            std::fs::rename(dir.keep(), place)?;
        }
        Ok(())
    }

    /// Shrinks the shortest story of each kind of new failure, as far as possible within the time.
    pub(crate) fn shrink(&self, findings: &Findings, time: Duration) -> anyhow::Result<()> {
        let deadline = Instant::now() + time;
        for failures in
            findings.new.values().take_while(|_| !time.is_zero() && !interrupt::has_happened())
        {
            let shortest = failures.iter().min_by_key(|failure| failure.violation.steps_begun);
            let Some(Failure { name, story, violation }) = shortest else { continue };
            println!("shrinking {name}: {}", violation.summary);
            let shrunk = shrink::shrink(cut(story, violation), self.jobs, |candidates| {
                (Instant::now() < deadline && !interrupt::has_happened())
                    .then(|| self.first_failing(candidates, violation))?
            });
            let path = free_path(&self.output.join(name));
            std::fs::write(&path, format!("# {}\n{shrunk}", violation.summary))?;
            println!("{shrunk}is written to {}", path.display());
        }
        Ok(())
    }

    fn first_failing(&self, candidates: &[Story], wanted: &Violation) -> Option<Story> {
        let fails = |story: &Story| {
            let (_, report) = self.execute(story).ok()?;
            // A candidate must not drift to a known failure with the same symptom.
            let is_same =
                |it: &&Violation| it.summary == wanted.summary && self.known.name_of(it).is_none();
            report.violations.iter().find(is_same).map(|violation| cut(story, violation))
        };
        std::thread::scope(|scope| {
            let runs: Vec<_> = candidates.iter().map(|it| scope.spawn(|| fails(it))).collect();
            runs.into_iter().find_map(|run| run.join().expect("running a story does not panic"))
        })
    }
}

/// The story without the steps after a violation.
fn cut(story: &Story, violation: &Violation) -> Story {
    let steps = story.steps.iter().copied().take(violation.steps_begun).collect();
    Story { steps, ..story.clone() }
}

/// One story can have several failures, each with a shrunk story of its own.
fn free_path(dir: &Path) -> PathBuf {
    let later = (2..).map(|number| dir.join(format!("{number}-{SHRUNK_FILE}")));
    let mut paths = std::iter::once(dir.join(SHRUNK_FILE)).chain(later);
    paths.find(|path| !path.exists()).expect("the numbers do not end")
}

impl Findings {
    /// Whether the campaign has run to its end, with stories of which none has a new failure.
    pub(crate) fn is_success(&self) -> bool {
        self.stories > 0 && self.new.is_empty() && !interrupt::has_happened()
    }

    pub(crate) fn print(&self, output: &Path) {
        println!("\nstories run: {}", self.stories);
        for lack in &self.lacks {
            println!("skipped: stories or steps that need {lack}");
        }
        for (name, count) in &self.known {
            println!("known failure in {count} of them: {name}");
        }
        for (summary, failures) in &self.new {
            let (count, dir) = (failures.len(), output.join(&failures[0].name));
            println!("NEW failure in {count} of them: {summary}; see {}", dir.display());
        }
    }
}
