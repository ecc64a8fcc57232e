//! Pod stories: any other story on hosts that are containers, with further steps for their faults.

use retcd_checkers::Rng;

use super::words::words;
use super::{Choice, Focus, Pick, Picks, Step, Story, pick};

/// The stories of every third seed run in pods.
const SEED_PERIOD: u64 = 3;
const STEPS: usize = 2;

words! {
    /// The state of the name server.
    Names {
        /// Its records lag by a few seconds at most.
        Working = "working",
        /// Each answer takes longer than a dial may.
        Slow = "slow",
        Silent = "silent",
    }
}

/// Moves a story into pods if its seed or the focus says so. The other steps stay as they are.
pub(super) fn extend(mut story: Story, focus: &Focus) -> Story {
    let is_possible = !focus.without.contains(&Choice::Pods)
        && !story.setup.iter().any(|choice| choice.excludes(Choice::Pods));
    if is_possible && story.seed.is_multiple_of(SEED_PERIOD) {
        story.setup.insert(Choice::Pods);
    }
    if !story.setup.contains(&Choice::Pods) {
        return story;
    }
    let mut rng = Rng::from_seed(!story.seed);
    for _ in 0..STEPS {
        let host = Pick::Position(rng.index(6));
        let hosts = Picks(pick(&mut rng, &[0b001, 0b010, 0b110, 0b111]));
        let reschedule = Step::Reschedule { hosts, names: pick(&mut rng, Names::ALL) };
        let others = [
            Step::StopStarting {},
            Step::StartEmpty { host },
            Step::TakeAddress { host },
            Step::LoseVolumes {},
        ];
        let step = if rng.chance(45) { reschedule } else { pick(&mut rng, &others) };
        let position = 1 + rng.index(story.steps.len());
        if !focus.without_steps.iter().any(|name| name == step.name()) {
            story.steps.insert(position, step);
        }
    }
    story
}
