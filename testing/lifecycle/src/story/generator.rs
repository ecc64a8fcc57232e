//! The generator: makes a story from a seed.
//!
//! A bug that needs three particular steps in a row is rare among stories that draw from all steps. So each story draws from a
//! random subset, and its faults last while the next steps run.

use retcd_checkers::Rng;

use super::choice::{KEYS, OF_MIGRATION, ORIGINS, SIZES};
use super::{
    Admission, Choice, Choices, Comeback, Condition, File, Kind, Limit, Moment, Outage, Pick,
    Picks, Program, Route, Source, Step, Story, Target, Values, check_setup, operator, origin,
    pods, restores,
};

/// The chance of each optional choice of the setup, in percent.
const CHANCES: &[(Choice, u8)] = &[
    (Choice::Observer, 15),
    (Choice::Join, 60),
    (Choice::Mixed, 30),
    (Choice::Mtls, 35),
    (Choice::Auth, 50),
    (Choice::EqualKeys, 20),
    (Choice::DifferentKeys, 25),
    (Choice::KeyCommand, 30),
    (Choice::Compression, 80),
    (Choice::Limits, 30),
    (Choice::Backup, 25),
    (Choice::WalDir, 25),
    (Choice::SmallQuota, 10),
    (Choice::UnequalQuotas, 20),
    (Choice::SmallDisk, 15),
    (Choice::SlowLinks, 15),
    (Choice::ReplaceAfter, 35),
    (Choice::FrequentSnapshots, 50),
    (Choice::Pinned, 35),
    (Choice::V2Keys, 20),
    (Choice::PromotedLearner, 20),
    (Choice::RemovedMember, 10),
    (Choice::EarlierRestore, 20),
    (Choice::TruncatedLog, 50),
];
/// The chance of each choice that changes a migration, in a cluster that begins on etcd.
const MIGRATION_CHANCE: u8 = 35;

/// Amounts of data on both sides of the server's thresholds: compression from 16 MiB, an arbiter's 56 MB of log, another dictionary
/// after 64 MiB.
const MEGABYTES: &[u32] = &[1, 1, 1, 8, 8, 45, 100];
/// The data of one story, so that several fit on a small machine.
const MEGABYTES_MAX: u32 = 160;

/// More than any cluster has.
pub(super) const ALL_MEMBERS: u32 = 9;

/// What all stories of a run have, and what none has.
#[derive(Debug, Clone, Default)]
pub(crate) struct Focus {
    pub(crate) with: Choices,
    /// Each story has at least one of these choices, unless the list is empty.
    pub(crate) with_one_of: Vec<Choice>,
    pub(crate) without: Choices,
    /// The names of steps that are not drawn. A story still has its first write, and the steps that end an origin or a fault.
    pub(crate) without_steps: Vec<String>,
    /// Whether all stories are restore stories.
    pub(crate) has_only_restores: bool,
    /// Whether all stories are operator stories. Otherwise none is.
    pub(crate) has_operator: bool,
}

impl Focus {
    /// Checks that the generator finds setups for this focus.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        let mut named = self.with.iter().chain(&self.with_one_of).chain(&self.without);
        if let Some(choice) = named.find(|choice| !choice.is_of_setup()) {
            anyhow::bail!("{choice} is the effect of a step, not of the setup");
        }
        if let Some(name) = self.without_steps.iter().find(|it| !Step::NAMES.contains(&it.as_str()))
        {
            anyhow::bail!("{name} is not a step; the steps are {}", Step::NAMES.join(", "));
        }
        let mut rng = Rng::from_seed(0);
        let is_possible = (0..1000).any(|_| self.try_setup(&mut rng).is_some());
        anyhow::ensure!(
            is_possible,
            "the choices of --with, --with-one-of and --without contradict each other"
        );
        Ok(())
    }

    fn try_setup(&self, rng: &mut Rng) -> Option<Choices> {
        let mut setup = self.with.clone();
        if self.has_operator {
            setup.extend((!self.with_one_of.is_empty()).then(|| pick(rng, &self.with_one_of)));
            return self.complete(setup, operator::draw_setup(rng));
        }
        let mut drawn =
            vec![pick(rng, &[SIZES, &[Choice::ThreeMembers, Choice::TwoAndArbiter]].concat())];
        if rng.chance(50) {
            drawn.push(pick(rng, &[ORIGINS, &[Choice::BeganOnEtcd35]].concat()));
        }
        drawn.extend(CHANCES.iter().filter(|(_, percent)| rng.chance(*percent)).map(|row| row.0));
        if !self.with_one_of.is_empty() {
            setup.insert(pick(rng, &self.with_one_of));
        }
        if origin(&setup.iter().chain(&drawn).copied().collect()).is_etcd() {
            drawn.extend(OF_MIGRATION.iter().filter(|_| rng.chance(MIGRATION_CHANCE)));
        }
        // The Helm chart sets both.
        if drawn.contains(&Choice::Auth) && drawn.contains(&Choice::Pinned) {
            drawn.push(Choice::AuthFile);
        }
        if drawn.contains(&Choice::Auth) && drawn.contains(&Choice::Compression) {
            // Any frequent choice would do. A draw of its own would change the story of each seed.
            drawn.push(Choice::LegacyAccess);
        }
        if drawn.contains(&Choice::FrequentSnapshots) && drawn.contains(&Choice::TruncatedLog) {
            drawn.push(Choice::SmallMemory);
        }
        if drawn.contains(&Choice::TruncatedLog) {
            drawn.push(Choice::SmallLog);
        }
        self.complete(setup, drawn)
    }

    /// Adds the drawn choices that fit the setup and the focus.
    fn complete(&self, mut setup: Choices, drawn: Vec<Choice>) -> Option<Choices> {
        for choice in drawn {
            if self.without.contains(&choice) || setup.iter().any(|it| it.excludes(choice)) {
                continue;
            }
            let was_valid = check_setup(&setup).is_ok();
            if setup.insert(choice) && was_valid && check_setup(&setup).is_err() {
                setup.remove(&choice);
            }
        }
        (check_setup(&setup).is_ok() && setup.is_disjoint(&self.without)).then_some(setup)
    }
}

/// The story of a seed. The focus must have passed [`Focus::check`].
pub(crate) fn generate(seed: u64, focus: &Focus) -> Story {
    let mut rng = Rng::from_seed(seed);
    let setup = loop {
        if let Some(setup) = focus.try_setup(&mut rng) {
            break setup;
        }
    };
    if focus.has_operator {
        return operator::generate(seed, rng, setup);
    }
    if focus.has_only_restores || seed % restores::SEED_PERIOD == restores::SEED_PERIOD - 1 {
        return pods::extend(restores::generate(seed, rng, setup, focus), focus);
    }
    let mut generator = Generator::new(rng, setup);
    generator.tell(&focus.without_steps);
    pods::extend(Story { seed, setup: generator.setup, steps: generator.steps }, focus)
}

/// A random element of a list that is not empty.
pub(crate) fn pick<T: Copy>(rng: &mut Rng, list: &[T]) -> T {
    list[rng.index(list.len())]
}

/// Makes one step.
type Draw = fn(&mut Generator) -> Step;

struct Generator {
    rng: Rng,
    setup: Choices,
    steps: Vec<Step>,
    /// The data of all steps so far.
    megabytes: u32,
}

impl Generator {
    fn new(rng: Rng, setup: Choices) -> Self {
        Generator { rng, setup, steps: Vec::new(), megabytes: 0 }
    }

    fn tell(&mut self, without_steps: &[String]) {
        let [faults, operations] = [self.faults(), self.operations()].map(|mut draws| {
            let mut trial = Generator::new(Rng::from_seed(0), self.setup.clone());
            draws.retain(|draw| !without_steps.contains(&draw(&mut trial).name().to_owned()));
            draws
        });
        let (faults, operations) = (self.subset(&faults, 3), self.subset(&operations, 5));
        // etcd would take the machine from the other stories.
        let megabytes = if origin(&self.setup).is_etcd() { 1 } else { self.megabytes() };
        let values = self.pick(Values::ALL);
        self.steps.push(Step::Write { values, megabytes });
        match origin(&self.setup) {
            Program::Current => {}
            // It cannot be mixed with other programs.
            Program::Etcd34 => {
                let by = self.pick(&[Route::DataDir, Route::DataDir, Route::Snapshot]);
                self.steps.push(Step::Migrate { to: Program::Current, by, members: ALL_MEMBERS });
            }
            _ => self.take_over(&operations),
        }
        for _ in 0..2 + self.rng.below(3) {
            let has_fault = self.rng.chance(75);
            if has_fault {
                self.push_one_of(&faults);
                self.maybe_return(40);
            }
            self.push_one_of(&operations);
            if let Some(Step::Migrate { .. }) = self.steps.last() {
                self.take_over(&operations);
            } else if has_fault {
                if self.rng.chance(40) {
                    self.push_one_of(&faults);
                }
                if !self.maybe_return(30) && self.rng.chance(40) {
                    self.steps.push(Step::Repair {});
                }
            }
        }
        let copy = Step::CopyUnderWrites { host: self.host(), megabytes: 10 };
        if self.setup.contains(&Choice::TruncatedLog)
            && !without_steps.contains(&copy.name().into())
        {
            self.steps.push(copy);
        }
    }

    /// The programs under test take over from others, at once or after a while in a mixed cluster.
    fn take_over(&mut self, operations: &[Draw]) {
        let by = self.pick(&[Route::ALL, &[Route::DataDir]].concat());
        if self.rng.chance(50) {
            self.steps.push(Step::Migrate { to: Program::Current, by, members: 1 });
            self.push(Self::requests);
            self.push_one_of(operations);
        }
        self.steps.push(Step::Migrate { to: Program::Current, by, members: ALL_MEMBERS });
    }

    /// Lets a host return with this chance, if one is probably away. Returns whether it did.
    fn maybe_return(&mut self, percent: u8) -> bool {
        let is_away = self.steps.iter().rev().find_map(|step| match step {
            Step::Fail { .. } | Step::Lag { .. } => Some(true),
            Step::Return { how, .. } => Some(*how != Comeback::Plain),
            Step::Repair {}
            | Step::Migrate { .. }
            | Step::Restore { .. }
            | Step::Recover { .. } => Some(false),
            _ => None,
        });
        let returns = is_away == Some(true) && self.rng.chance(percent);
        if returns {
            self.push(|it| Step::Return { host: it.host(), how: it.pick(Comeback::ALL) });
        }
        returns
    }

    /// A step that stands twice is drawn twice as often.
    fn faults(&self) -> Vec<Draw> {
        let fail: Draw = |it| Step::Fail { host: it.host(), by: it.pick(Outage::ALL) };
        let lag: Draw = |it| Step::Lag { host: it.host(), megabytes: it.megabytes() };
        let lose_disks: Draw = |it| Step::LoseDisks { hosts: it.hosts() };
        let mut faults = vec![fail, fail, lag, lag, lose_disks, lose_disks];
        faults.push(|it| Step::LoseLog { host: it.host() });
        faults.push(|it| {
            let file = it.pick(&[File::ALL, &[File::Database]].concat());
            Step::FlipBit { host: it.host(), file, when: it.pick(Moment::ALL) }
        });
        faults.extend([(|it| Step::Diverge { host: it.host() }) as Draw; 3]);
        faults.push(|_| Step::RaiseAlarm {});
        if self.setup.contains(&Choice::TwoAndArbiter) {
            // What an arbiter can do depends on how far a member lags.
            faults.extend([lag; 4]);
        }
        if self.setup.contains(&Choice::SmallDisk) {
            faults.extend([(|it| Step::FillDisk { host: it.host() }) as Draw; 4]);
        }
        faults
    }

    fn operations(&self) -> Vec<Draw> {
        let add: Draw = |it| {
            let kind = it.pick(&[Kind::ALL, &[Kind::Voter, Kind::Observer]].concat());
            Step::Add { kind, by: it.pick(&[Admission::ALL, &[Admission::Join]].concat()) }
        };
        let remove: Draw = |it| Step::Remove { host: it.host() };
        let migrate: Draw = |it| {
            let to = it.pick(&[
                Program::LastRelease,
                Program::Etcd35,
                Program::LateEtcd35,
                Program::Etcd36,
                Program::Etcd37,
                Program::Etcd37,
            ]);
            // Only an export leads to an older release of etcd.
            let has_routes = !(to.is_before_3_6() || to == Program::Etcd36) && it.rng.chance(60);
            let by = if has_routes { it.pick(Route::ALL) } else { Route::DataDir };
            Step::Migrate { to, by, members: it.pick(&[1, ALL_MEMBERS]) }
        };
        let recover: Draw = |it| Step::Recover {
            left: it.hosts(),
            disks: it.pick(&[Condition::ALL, &[Condition::Intact]].concat()),
            onto: it.target(),
        };
        let console: Draw = |it| Step::Console { host: it.host() };
        let defragment: Draw = |it| Step::Defragment { host: it.host() };
        let mut operations = vec![add, add, add, remove, remove, migrate, migrate];
        operations.extend([recover, recover, defragment, defragment, Self::write, Self::requests]);
        operations.extend([console, |it| Step::RestorePrefix { host: it.host() }]);
        operations.push(|it| Step::Replace { host: it.host() });
        operations.push(|it| Step::MoveLeader { host: it.host() });
        operations.push(|it| Step::Restore { from: Source::Snapshot, onto: it.target() });
        operations.push(|_| Step::Compact {});
        operations.push(|it| Step::SetLimit { of: it.pick(Limit::ALL) });
        operations.push(|it| {
            let is_limit = |step: &Step| matches!(step, Step::SetLimit { .. });
            if it.setup.contains(&Choice::Limits) || it.steps.iter().any(is_limit) {
                Step::RemoveLimits {}
            } else {
                Step::SetLimit { of: it.pick(Limit::ALL) }
            }
        });
        if self.setup.contains(&Choice::Backup) {
            let restore: Draw = |it| Step::Restore { from: Source::Backup, onto: it.target() };
            operations.extend([restore; 3]);
        }
        if KEYS.iter().any(|choice| self.setup.contains(choice)) {
            operations.extend([(|_| Step::RotateKeys {}) as Draw; 2]);
        }
        operations
    }

    fn subset(&mut self, draws: &[Draw], count: usize) -> Vec<Draw> {
        (0..count.min(draws.len())).map(|_| self.pick(draws)).collect()
    }

    fn push_one_of(&mut self, draws: &[Draw]) {
        if !draws.is_empty() {
            let draw = self.pick(draws);
            self.push(draw);
        }
    }

    fn push(&mut self, draw: Draw) {
        let step = draw(self);
        self.steps.push(step);
    }

    fn write(&mut self) -> Step {
        Step::Write { values: self.pick(Values::ALL), megabytes: self.megabytes() }
    }

    fn requests(&mut self) -> Step {
        Step::Requests { count: self.pick(&[100, 400]) }
    }

    fn megabytes(&mut self) -> u32 {
        let wanted = self.pick(MEGABYTES);
        let megabytes = if self.megabytes + wanted > MEGABYTES_MAX { 1 } else { wanted };
        self.megabytes += megabytes;
        megabytes
    }

    fn target(&mut self) -> Target {
        if self.rng.one_in(8) { Target::Defaults } else { self.pick(&[Target::All, Target::One]) }
    }

    fn host(&mut self) -> Pick {
        if self.rng.chance(30) { Pick::Leader } else { Pick::Position(self.rng.index(6)) }
    }

    /// Neighbours fail together, as the hosts of one rack do.
    fn hosts(&mut self) -> Picks {
        let (count, first) = (1 + self.rng.below(3), self.pick(&[0, 0, 1, 2]));
        Picks(((1 << count) - 1) << first)
    }

    fn pick<T: Copy>(&mut self, list: &[T]) -> T {
        pick(&mut self.rng, list)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn stories(focus: &Focus) -> impl Iterator<Item = Story> {
        (0..3000).map(move |seed| generate(seed, focus))
    }

    #[test]
    fn every_step_is_generated() {
        let focuses = [false, true].map(|has_operator| Focus { has_operator, ..Focus::default() });
        let steps: Vec<_> =
            focuses.iter().flat_map(stories).flat_map(|story| story.steps).collect();
        let names: BTreeSet<_> = steps.iter().map(Step::name).collect();
        assert_eq!(names, Step::NAMES.iter().copied().collect());
    }

    #[test]
    fn every_possible_pair_of_the_setup_is_generated() {
        let setups: Vec<_> = stories(&Focus::default()).map(|story| story.setup).collect();
        let of_operator = [Choice::Grown, Choice::Learner, Choice::CorruptCheck];
        let all = || Choice::ALL.iter().filter(|it| it.is_of_setup() && !of_operator.contains(it));
        for (one, other) in all().flat_map(|one| all().map(move |other| (one, other))) {
            let is_found = setups.iter().any(|setup| setup.contains(one) && setup.contains(other));
            assert_eq!(is_found, !one.excludes(*other), "{one} and {other}");
        }
    }

    #[test]
    fn a_focus_holds_for_every_story() {
        let focus = Focus {
            with: [Choice::KeyCommand, Choice::TwoAndArbiter].into(),
            with_one_of: vec![Choice::Backup, Choice::WalDir],
            without: [Choice::Auth].into(),
            without_steps: vec!["recover".to_owned(), "lag".to_owned()],
            ..Focus::default()
        };
        focus.check().unwrap();
        for story in stories(&focus) {
            assert!(story.setup.is_superset(&focus.with) && !story.setup.contains(&Choice::Auth));
            assert!(focus.with_one_of.iter().any(|choice| story.setup.contains(choice)));
            assert!(story.steps.iter().all(|step| !["recover", "lag"].contains(&step.name())));
        }
    }

    #[test]
    fn an_impossible_focus_is_refused() {
        let with = [Choice::BeganOnEtcd35, Choice::Join].into();
        assert!(Focus { with, ..Focus::default() }.check().is_err());
        let without_steps = vec!["recovery".to_owned()];
        assert!(Focus { without_steps, ..Focus::default() }.check().is_err());
    }
}
