//! Campaigns: many stories, each in a process and a sandbox of its own, and what their reports add up to.
//!
//! The output directory gets `NAME/story`, `NAME/log` and the logs of the hosts for each new failure and for the first story
//! of each known one, and `NAME/shrunk.story` after shrinking.

mod child;
mod coverage;
mod shrink;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use anyhow::Context;
use tempfile::TempDir;

use crate::known_failures::KnownFailures;
use crate::report::{Report, Violation};
use crate::story::Story;
use crate::terminal::{self, is_interrupted, say};

pub(crate) use child::{REPORT_FILE, STORY_FILE};
pub(crate) use coverage::Coverage;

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
    /// Has the story and its logs.
    dir: PathBuf,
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
        terminal::catch_signals()?;
        let stories = stories.take_while(|_| !is_interrupted());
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
            results.into_iter().filter(|_| !is_interrupted()).try_for_each(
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

    /// Returns the directory with the logs of the story, and its report.
    fn execute(&self, story: &Story) -> anyhow::Result<(TempDir, Report)> {
        let dir = tempfile::Builder::new().prefix("running-").tempdir_in(&self.output)?;
        let report = child::execute(story, dir.path(), self.is_verbose)?;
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
        let skipped = match report.skipped_steps {
            0 => String::new(),
            count => format!(", {count} of {} steps skipped", story.steps.len()),
        };
        say!("{name}: {verdict} ({} s{skipped})", time.as_secs());
        findings.lacks.extend(report.lacks);
        if was_skipped {
            return Ok(());
        }
        findings.stories += 1;
        coverage::record(&self.output, &report.choices)?;
        let place = free_path(&self.output, name, "");
        let (mut is_kept, mut seen) = (false, BTreeSet::new());
        for violation in report.violations {
            let Some(known) = self.known.name_of(&violation) else {
                say!("  NEW {violation}");
                is_kept = true;
                let same = findings.new.entry(violation.summary.clone()).or_default();
                same.push(Failure { dir: place.clone(), story: story.clone(), violation });
                continue;
            };
            if seen.insert(known) {
                say!("  known failure: {known}");
                let count = findings.known.entry(known.to_owned()).or_default();
                *count += 1;
                is_kept |= *count == 1;
            }
        }
        if is_kept {
            say!("  kept in {}", place.display());
            std::fs::rename(dir.keep(), place)?;
        }
        Ok(())
    }

    /// Shrinks the shortest story of each kind of new failure, as far as possible within the time.
    pub(crate) fn shrink(&self, findings: &Findings, time: Duration) -> anyhow::Result<()> {
        let deadline = Instant::now() + time;
        for failures in findings.new.values().take_while(|_| !time.is_zero() && !is_interrupted()) {
            let shortest = failures.iter().min_by_key(|failure| failure.violation.steps_begun);
            let Some(Failure { dir, story, violation }) = shortest else { continue };
            say!("shrinking {}: {}", dir.display(), violation.summary);
            let shrunk = shrink::shrink(cut(story, violation), self.jobs, |candidates| {
                (Instant::now() < deadline && !is_interrupted())
                    .then(|| self.first_failing(candidates, violation))?
            });
            if Instant::now() > deadline || is_interrupted() {
                say!("shrinking was cut short; `replay --shrink-for` continues it");
            }
            let path = free_path(dir, "shrunk", ".story");
            std::fs::write(&path, format!("# {}\n{shrunk}", violation.summary))?;
            say!("{shrunk}is written to {}", path.display());
        }
        Ok(())
    }

    fn first_failing(&self, candidates: &[Story], wanted: &Violation) -> Option<(usize, Story)> {
        let fails = |story: &Story| {
            let (_, report) = self.execute(story).ok()?;
            // A candidate must not drift to a known failure with the same symptom.
            let is_same =
                |it: &&Violation| it.summary == wanted.summary && self.known.name_of(it).is_none();
            report.violations.iter().find(is_same).map(|violation| cut(story, violation))
        };
        std::thread::scope(|scope| {
            let runs: Vec<_> = candidates.iter().map(|it| scope.spawn(|| fails(it))).collect();
            let results =
                runs.into_iter().map(|run| run.join().expect("running a story does not panic"));
            results.enumerate().find_map(|(position, failing)| Some((position, failing?)))
        })
    }
}

/// The story without the steps after a violation.
fn cut(story: &Story, violation: &Violation) -> Story {
    let steps = story.steps.iter().copied().take(violation.steps_begun).collect();
    Story { steps, ..story.clone() }
}

/// A path that does not exist yet, so that no earlier result is replaced: `NAME`, `NAME-2` and so on, with the extension.
fn free_path(dir: &Path, name: &str, extension: &str) -> PathBuf {
    let names = std::iter::once(name.to_owned()).chain((2..).map(|it| format!("{name}-{it}")));
    let mut paths = names.map(|name| dir.join(name + extension));
    paths.find(|path| !path.exists()).expect("the numbers do not end")
}

impl Findings {
    /// Whether the campaign has run to its end, with stories of which none has a new failure.
    pub(crate) fn is_success(&self) -> bool {
        self.stories > 0 && self.new.is_empty() && !is_interrupted()
    }

    pub(crate) fn print(&self) {
        if is_interrupted() {
            say!("interrupted: the stories that were running do not count");
        }
        say!("\nstories run: {}", self.stories);
        for lack in &self.lacks {
            say!("skipped: stories or steps that need {lack}");
        }
        for (name, count) in &self.known {
            say!("known failure in {count} of them: {name}");
        }
        for (summary, failures) in &self.new {
            let (count, dir) = (failures.len(), &failures[0].dir);
            say!("NEW failure in {count} of them: {summary}; see {}", dir.display());
        }
    }
}
