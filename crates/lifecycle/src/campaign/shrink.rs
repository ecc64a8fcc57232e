//! Shrinking: removes steps, data and choices from a failing story for as long as it fails in the same way.

use crate::story::{Choice, Step, Story, check_setup};

/// Returns the smallest story that was seen to fail.
///
/// `first_failing` runs at most `batch` stories at a time, and returns one of them that fails, cut after the failing step. Timing
/// is not part of a story, so a candidate may pass by chance; that only leaves the result longer.
pub(crate) fn shrink(
    mut story: Story,
    batch: usize,
    mut first_failing: impl FnMut(&[Story]) -> Option<Story>,
) -> Story {
    let mut pending = reductions(&story);
    // From the last step to the first, so that the positions of pending reductions stay valid.
    while !pending.is_empty() {
        pending.retain(|reduction| reduction.apply(&story).is_some());
        let tried: Vec<Reduction> = pending.drain(..batch.min(pending.len())).collect();
        let candidates: Vec<Story> = tried.iter().filter_map(|it| it.apply(&story)).collect();
        if let Some(failing) = first_failing(&candidates) {
            // The first candidate that fails is taken. The later ones are tried again on top of it.
            let is_source =
                |it: &Story| it.setup == failing.setup && it.steps.starts_with(&failing.steps);
            let taken = candidates.iter().position(is_source).expect("it is one of the candidates");
            pending.splice(..0, tried[taken + 1..].iter().copied());
            story = failing;
        }
    }
    story
}

#[derive(Debug, Clone, Copy)]
enum Reduction {
    /// Leaves only the size of the cluster in the setup.
    WithoutSettings,
    WithoutStep(usize),
    LessData(usize),
    WithoutChoice(Choice),
    /// Replaces one size of the cluster by a simpler one.
    Smaller(Choice, Choice),
}

fn reductions(story: &Story) -> Vec<Reduction> {
    let mut reductions = vec![Reduction::WithoutSettings];
    for position in (0..story.steps.len()).rev() {
        reductions.extend([Reduction::LessData(position), Reduction::WithoutStep(position)]);
    }
    reductions.extend(story.setup.iter().rev().map(|choice| Reduction::WithoutChoice(*choice)));
    reductions.extend([
        Reduction::Smaller(Choice::FiveMembers, Choice::ThreeMembers),
        Reduction::Smaller(Choice::TwoAndArbiter, Choice::ThreeMembers),
    ]);
    reductions
}

impl Reduction {
    /// Returns `None` if the result is the same story, or not a valid one.
    fn apply(self, story: &Story) -> Option<Story> {
        let mut smaller = story.clone();
        match self {
            Reduction::WithoutSettings => smaller.setup = [*story.setup.first()?].into(),
            Reduction::WithoutStep(position) => {
                smaller.steps.get(position)?;
                smaller.steps.remove(position);
            }
            Reduction::LessData(position) => {
                if let Step::Write { megabytes, .. } | Step::Lag { megabytes, .. } =
                    smaller.steps.get_mut(position)?
                {
                    *megabytes = (*megabytes).min(1);
                }
            }
            Reduction::WithoutChoice(choice) => drop(smaller.setup.remove(&choice)),
            Reduction::Smaller(from, to) => {
                smaller.setup.take(&from)?;
                smaller.setup.insert(to);
            }
        }
        (smaller != *story && check_setup(&smaller.setup).is_ok()).then_some(smaller)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_failure_needs_is_left() {
        let story = "setup 5-members mtls auth equal-keys key-command\n\
                     compact\nwrite values=random megabytes=75\nrepair\nrepair\n\
                     rotate-keys\ncompact\n";
        // It fails with authentication, when keys are rotated after a write.
        let cut = |story: &Story| {
            let position = |name| story.steps.iter().position(|step| step.name() == name);
            let end = position("rotate-keys")
                .filter(|end| position("write").is_some_and(|it| it < *end))?;
            let steps = story.steps[..=end].to_vec();
            story.setup.contains(&Choice::Auth).then(|| Story { steps, ..story.clone() })
        };
        for batch in [1, 3, 20] {
            let shrunk =
                shrink(story.parse().unwrap(), batch, |stories| stories.iter().find_map(cut));
            let expected =
                "seed 0\nsetup 3-members auth\nwrite values=random megabytes=1\nrotate-keys\n";
            assert_eq!(shrunk.to_string(), expected, "{batch} at a time");
        }
    }
}
