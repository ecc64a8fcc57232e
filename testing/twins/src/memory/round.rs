//! The rounds of a seed: each combines a load with an event.

use std::fmt;

use retcd_checkers::Rng;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    /// Puts of 1 MB.
    LargeValues,
    /// Puts of 4 KB.
    Objects,
    /// Puts of 100 bytes to many keys.
    SmallValues,
    LargeGets,
    PagedLists,
    WholeLists,
    /// Watchers that begin far in the past, and read slowly.
    LaggingWatchers,
    /// Watchers that read nothing, while large values are written.
    StalledWatchers,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    Nothing,
    SlowDisk,
    /// The member is killed during the load, and starts again at once.
    Restart,
    /// The member is down for the first seconds of the load.
    CatchUp,
    /// The member is frozen for the first seconds of the load.
    Pause,
    Defragmentation,
    Snapshot,
    /// The member becomes the leader before the load.
    Leadership,
}

const LOADS: [Load; 8] = [
    Load::Objects,
    Load::LargeValues,
    Load::SmallValues,
    Load::LargeGets,
    Load::PagedLists,
    Load::WholeLists,
    Load::LaggingWatchers,
    Load::StalledWatchers,
];
const EVENTS: [Event; 8] = [
    Event::Nothing,
    Event::SlowDisk,
    Event::Restart,
    Event::CatchUp,
    Event::Pause,
    Event::Defragmentation,
    Event::Snapshot,
    Event::Leadership,
];

#[derive(Debug, Clone, Copy)]
pub(super) struct Round {
    pub(super) number: u64,
    pub(super) load: Load,
    /// The member that gets the load.
    pub(super) member: usize,
    /// Scales the number of concurrent clients: 1, 2, 4, 8 or 16.
    pub(super) intensity: u64,
    pub(super) event: Event,
    pub(super) target: usize,
}

impl Round {
    /// The first rounds write the data that later ones read.
    pub(super) fn all(seed: u64) -> impl Iterator<Item = Round> {
        let mut rng = Rng::from_seed(seed);
        (0..).map(move |number: u64| {
            let mut below = |end| rng.index(end);
            let first = usize::try_from(number).ok().filter(|number| *number < 3);
            let load = LOADS[first.unwrap_or_else(|| below(LOADS.len()))];
            let (member, event) = (below(3), EVENTS[below(EVENTS.len())]);
            let target = match event {
                Event::Restart | Event::CatchUp | Event::Pause => (member + 1 + below(2)) % 3,
                _ => below(3),
            };
            Round { number, load, member, intensity: 1 << below(5), event, target }
        })
    }
}

impl fmt::Display for Round {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Round { number, load, member, intensity, event, target } = self;
        write!(out, "round {number}: {load:?} x{intensity} at m{member}, {event:?} at m{target}")
    }
}
