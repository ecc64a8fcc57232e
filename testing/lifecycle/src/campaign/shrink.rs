//! Shrinking: removes steps, data and choices from a failing story for as long as it fails in the same way.

use crate::story::{Choice, Step, Story, check_setup};

/// Returns the smallest story that was seen to fail.
///
/// `first_failing` runs at most `batch` stories at a time, and returns the first that fails, with its position and cut after
/// the failing step. Timing is not part of a story, so a candidate may pass by chance; that only leaves the result longer.
pub(crate) fn shrink(
    mut story: Story,
    batch: usize,
    mut first_failing: impl FnMut(&[Story]) -> Option<(usize, Story)>,
) -> Story {
    // Steps are removed from the last to the first, so that the positions in later reductions stay valid.
    let reductions = reductions(&story);
    let mut next = 0;
    loop {
        let applicable =
            (next..reductions.len()).filter_map(|it| Some((it, reductions[it].apply(&story)?)));
        let (tried, candidates): (Vec<_>, Vec<_>) = applicable.take(batch).unzip();
        let Some(&last) = tried.last() else { return story };
        next = last + 1;
        if let Some((position, failing)) = first_failing(&candidates) {
            // The later reductions of the batch are tried again on top of this one.
            (next, story) = (tried[position] + 1, failing);
        }
    }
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
            let shrunk = shrink(story.parse().unwrap(), batch, |stories| {
                (0..stories.len()).find_map(|it| Some((it, cut(&stories[it])?)))
            });
            let expected =
                "seed 0\nsetup 3-members auth\nwrite values=random megabytes=1\nrotate-keys\n";
            assert_eq!(shrunk.to_string(), expected, "{batch} at a time");
        }
    }
}
