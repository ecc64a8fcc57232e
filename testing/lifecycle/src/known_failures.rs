//! Known failures: bugs that the tester finds and that are not fixed yet. The file `known-failures.txt` describes its own format.

use anyhow::{Context, bail};

use crate::report::Violation;
use crate::story::{Choice, content_lines};

const LIST: &str = include_str!("../known-failures.txt");

#[derive(Debug, Default)]
pub(crate) struct KnownFailures(Vec<KnownFailure>);

#[derive(Debug)]
struct KnownFailure {
    name: String,
    /// A violation must meet all conditions.
    conditions: Vec<Condition>,
}

/// Holds if one of its alternatives does.
#[derive(Debug)]
enum Condition {
    Says(Vec<String>),
    With(Vec<Choice>),
}

impl KnownFailures {
    pub(crate) fn listed() -> Self {
        Self::parse(LIST).expect("a test reads the list")
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let mut failures: Vec<KnownFailure> = Vec::new();
        for (number, line) in content_lines(text) {
            if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
                failures.push(KnownFailure { name: name.to_owned(), conditions: Vec::new() });
                continue;
            }
            let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
            let alternatives = rest.split('|').map(str::trim);
            let condition = match word {
                "says" => Condition::Says(alternatives.map(str::to_owned).collect()),
                "with" => Condition::With(alternatives.map(str::parse).collect::<Result<_, _>>()?),
                _ => bail!("line {number} begins with neither `[`, `says` nor `with`"),
            };
            failures
                .last_mut()
                .context("the list must begin with a name")?
                .conditions
                .push(condition);
        }
        let has_text = |it: &Condition| matches!(it, Condition::Says(_));
        if let Some(failure) = failures.iter().find(|it| !it.conditions.iter().any(has_text)) {
            bail!("{} needs a line with `says`, or it hides other failures", failure.name);
        }
        Ok(KnownFailures(failures))
    }

    /// The name of the first known failure that explains a violation.
    pub(crate) fn name_of(&self, violation: &Violation) -> Option<&str> {
        let text = violation.to_string();
        let holds = |condition: &Condition| match condition {
            Condition::Says(parts) => parts.iter().any(|part| text.contains(part)),
            Condition::With(choices) => choices.iter().any(|it| violation.choices.contains(it)),
        };
        let found = self.0.iter().find(|failure| failure.conditions.iter().all(holds));
        found.map(|failure| failure.name.as_str())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::story::Story;

    #[test]
    fn a_violation_must_meet_all_conditions() {
        let known = KnownFailures::parse("[a]\nsays lost | gone\nwith auth | mtls").unwrap();
        let name_of = |summary: &str, choice| {
            known.name_of(&Violation {
                summary: summary.to_owned(),
                detail: String::new(),
                step: "compact".to_owned(),
                steps_begun: 1,
                choices: [choice].into(),
            })
        };
        assert_eq!(name_of("keys are gone", Choice::Mtls), Some("a"));
        assert_eq!(name_of("keys are gone", Choice::Backup), None);
        assert_eq!(name_of("keys differ", Choice::Mtls), None);
    }

    #[test]
    fn a_failure_without_a_text_is_refused() {
        assert!(KnownFailures::parse("[a]\nwith auth").is_err());
    }

    #[test]
    fn known_failures_and_their_stories_match() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("stories/known-failures");
        let mut stories = Vec::new();
        for file in dir.read_dir().into_iter().flatten() {
            let path = file.unwrap().path();
            Story::read(&path).unwrap();
            stories.push(path.file_stem().unwrap().to_str().unwrap().to_owned());
        }
        let mut names: Vec<_> = KnownFailures::listed().0.into_iter().map(|it| it.name).collect();
        stories.sort();
        names.sort();
        names.dedup();
        assert_eq!(names, stories);
    }
}
