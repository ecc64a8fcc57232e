//! Stories: how a cluster begins and what happens to it, as a text file.
//!
//! ```text
//! # Comments and empty lines are ignored.
//! seed 42
//! setup 2-and-arbiter join mtls
//! lag host=1 megabytes=8
//! recover left=1,2 disks=intact onto=one
//! ```
//!
//! The seed decides what the lines leave open: values, requests, users, the position of a flipped bit.

mod choice;
mod generator;
mod operator;
mod pods;
mod restores;
mod step;
mod words;

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use anyhow::Context;

pub(crate) use choice::{Choice, Choices, KEYS, check_setup};
pub(crate) use generator::{Focus, generate, pick};
pub(crate) use operator::{Access, Endpoints, Trouble};
pub(crate) use pods::Names;
pub(crate) use restores::{BackupFile, Defect, Mishap, Point, Sibling, Spared};
pub(crate) use step::{
    Admission, Comeback, Condition, File, Kind, Limit, Moment, Outage, Pick, Picks, Program, Route,
    Source, Step, Target, Values,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Story {
    pub(crate) seed: u64,
    pub(crate) setup: Choices,
    pub(crate) steps: Vec<Step>,
}

impl Story {
    pub(crate) fn read(path: &Path) -> anyhow::Result<Self> {
        let read = || retcd_text::decode(&std::fs::read(path)?)?.parse();
        read().with_context(|| format!("cannot read the story {}", path.display()))
    }

    /// The program that the cluster begins on.
    pub(crate) fn origin(&self) -> Program {
        origin(&self.setup)
    }
}

fn origin(setup: &Choices) -> Program {
    let origins = [
        (Choice::BeganOnEtcd34, Program::Etcd34),
        (Choice::BeganOnEtcd35, Program::Etcd35),
        (Choice::BeganOnLateEtcd35, Program::LateEtcd35),
        (Choice::BeganOnEtcd36, Program::Etcd36),
        (Choice::BeganOnEtcd37, Program::Etcd37),
        (Choice::BeganOnLastRelease, Program::LastRelease),
    ];
    let found = origins.into_iter().find(|(choice, _)| setup.contains(choice));
    found.map_or(Program::Current, |(_, program)| program)
}

impl fmt::Display for Story {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let setup: Vec<_> = self.setup.iter().map(|choice| choice.word()).collect();
        writeln!(formatter, "seed {}\nsetup {}", self.seed, setup.join(" "))?;
        self.steps.iter().try_for_each(|step| writeln!(formatter, "{step}"))
    }
}

impl FromStr for Story {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let mut story = Story { seed: 0, setup: Choices::new(), steps: Vec::new() };
        for (number, line) in content_lines(text) {
            story.add_line(line).with_context(|| format!("line {number}"))?;
        }
        check_setup(&story.setup)?;
        Ok(story)
    }
}

impl Story {
    fn add_line(&mut self, line: &str) -> anyhow::Result<()> {
        match line.split_once(char::is_whitespace).unwrap_or((line, "")) {
            ("seed", seed) => self.seed = seed.trim().parse().context("the seed")?,
            ("setup", choices) => {
                for choice in choices.split_whitespace() {
                    self.setup.insert(choice.parse()?);
                }
            }
            _ => self.steps.push(line.parse()?),
        }
        Ok(())
    }
}

/// The lines of a file without their comments, unless that leaves them empty, with their numbers.
pub(crate) fn content_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines =
        text.lines().map(|line| line.split_once('#').map_or(line, |(content, _)| content).trim());
    (1..).zip(lines).filter(|(_, line)| !line.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_stories_are_read_as_they_were_written() {
        for seed in 0..500 {
            let story = generate(seed, &Focus::default());
            assert_eq!(story.to_string().parse::<Story>().unwrap(), story);
        }
    }

    #[test]
    fn line_ends_and_spaces_do_not_matter() {
        let plain: Story = "seed 1\nsetup 1-member\nfail host=0 by=kill\n".parse().unwrap();
        let odd = "# a comment\r\nseed\t1\r\n\r\n setup  1-member \r\nfail by=kill  host=0 # why";
        assert_eq!(odd.parse::<Story>().unwrap(), plain);
    }

    #[test]
    fn an_error_names_its_line_and_cause() {
        let error = |text: &str| format!("{:#}", text.parse::<Story>().unwrap_err());
        assert_eq!(error("setup 1-member\nremove"), "line 2: host= is missing");
        assert_eq!(error("setup 1-member\ncompact a=b"), "line 2: compact has no field \"a\"");
        assert!(error("setup 1-member\nlose-disks hosts=8").contains("from 0 to 7"));
        assert!(error("setup 1-member\nexplode").contains("\"explode\" is none of write, "));
        assert_eq!(error("setup 1-member 3-members"), "1-member and 3-members exclude each other");
        assert!(error("compact").starts_with("the setup needs one of 1-member"));
    }
}
