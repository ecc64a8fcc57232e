//! Coverage: which pairs of choices have run together. A file keeps one line of choices per run, so that runs add up.

use std::collections::BTreeSet;
use std::fmt;
use std::io::Write;
use std::path::Path;

use anyhow::Context;

use crate::story::{Choice, Choices};

const FILE: &str = "coverage.txt";

pub(crate) fn record(dir: &Path, choices: &Choices) -> anyhow::Result<()> {
    let words: Vec<_> = choices.iter().map(|choice| choice.word()).collect();
    let mut file = std::fs::File::options().append(true).create(true).open(dir.join(FILE))?;
    Ok(file.write_all(format!("{}\n", words.join(" ")).as_bytes())?)
}

#[derive(Debug)]
pub(crate) struct Coverage {
    runs: usize,
    /// In both orders, and each choice with itself.
    pairs: BTreeSet<(Choice, Choice)>,
}

impl Coverage {
    pub(crate) fn read(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join(FILE);
        let text = std::fs::read_to_string(&path);
        Ok(Self::of(&text.with_context(|| format!("cannot read {}", path.display()))?))
    }

    /// Words that are no longer choices are ignored.
    fn of(text: &str) -> Self {
        let mut pairs = BTreeSet::new();
        for line in text.lines() {
            let choices: Vec<Choice> = line.split_whitespace().flat_map(str::parse).collect();
            pairs.extend(choices.iter().flat_map(|one| choices.iter().map(|other| (*one, *other))));
        }
        Coverage { runs: text.lines().count(), pairs }
    }

    pub(crate) fn headline(&self) -> String {
        let possible = Choice::ALL.iter().flat_map(|one| partners(*one).map(|other| (*one, other)));
        let (ran, missing): (Vec<_>, Vec<_>) = possible.partition(|it| self.pairs.contains(it));
        let (runs, ran, all) = (self.runs, ran.len(), ran.len() + missing.len());
        format!("{ran} of {all} pairs of choices have run together, in {runs} runs")
    }
}

/// The later choices that a run can have beside this one.
fn partners(one: Choice) -> impl Iterator<Item = Choice> {
    Choice::ALL.iter().copied().filter(move |other| one < *other && !one.excludes(*other))
}

impl fmt::Display for Coverage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "{}", self.headline())?;
        let has_run = |choice: Choice| self.pairs.contains(&(choice, choice));
        for &one in Choice::ALL {
            let missing =
                partners(one).filter(|it| has_run(*it) && !self.pairs.contains(&(one, *it)));
            let missing: Vec<_> = missing.map(Choice::word).collect();
            if !has_run(one) {
                writeln!(formatter, "{one} has never run")?;
            } else if !missing.is_empty() {
                writeln!(formatter, "{one} has never run with {}", missing.join(", "))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_names_possible_pairs_that_are_missing() {
        let report = Coverage::of("1-member mtls\n3-members auth mtls\n").to_string();
        let lines: Vec<_> = report.lines().collect();
        assert!(lines[0].starts_with("4 of ") && lines[0].ends_with(" in 2 runs"), "{report}");
        assert_eq!(lines[1..3], ["1-member has never run with auth", "5-members has never run"]);
        assert!(!report.contains("mtls"), "{report}");
    }
}
