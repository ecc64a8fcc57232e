//! Restore stories: the fields of their steps, and their generator.
//!
//! They have the setups of other stories, but little data, since each step reads all of it often.

use retcd_checkers::Rng;

use super::generator::ALL_MEMBERS;
use super::words::words;
use super::{
    Choice, Choices, Condition, Focus, Outage, Pick, Picks, Program, Route, Source, Step, Story,
    Target, Values, origin, pick,
};

/// Without a focus, one of so many consecutive seeds has a restore story.
pub(super) const SEED_PERIOD: u64 = 5;

/// In percent.
const BACKUP_CHANCES: &[(Choice, u8)] =
    &[(Choice::Bucket, 35), (Choice::BackupKey, 40), (Choice::FrequentCopies, 40)];

words! {
    /// The target of a restore.
    Point {
        Newest = "newest",
        Revision = "revision",
        Time = "time",
        BeforeDelete = "before-delete",
        /// A revision or a time after the end of the backup.
        Future = "future",
    }
}

words! {
    /// What goes wrong during the restore of a cluster.
    Mishap {
        Nothing = "nothing",
        /// One host is restored when the others already serve.
        LateHost = "late-host",
        /// One host first starts with its old data.
        OldMember = "old-member",
        /// One host first starts with the restored database and its old WAL directory.
        OldWal = "old-wal",
        /// Before the restore, an empty cluster writes to the backup location.
        EmptyCluster = "empty-cluster",
        /// An older state is restored first and writes to the backup location, but gets no writes.
        FirstAttempt = "first-attempt",
        /// The restored state has the NOSPACE alarm.
        Nospace = "nospace",
    }
}

words! {
    /// The host whose disk is not rolled back.
    Spared {
        None = "none",
        Observer = "observer",
        Voter = "voter",
    }
}

words! {
    BackupFile {
        Log = "log",
        Copy = "copy",
        Head = "head",
    }
}

words! {
    Defect {
        Missing = "missing",
        Flipped = "flipped",
        Truncated = "truncated",
    }
}

words! {
    /// The source of a second cluster.
    Sibling {
        Backup = "backup",
        ClonedDisk = "cloned-disk",
    }
}

pub(super) fn generate(seed: u64, mut rng: Rng, mut setup: Choices, focus: &Focus) -> Story {
    let rng = &mut rng;
    if !focus.without.contains(&Choice::Backup) {
        setup.insert(Choice::Backup);
        let drawn = BACKUP_CHANCES.iter().filter(|(_, percent)| rng.chance(*percent));
        let fits = |choice: &Choice| {
            !focus.without.contains(choice) && !setup.iter().any(|it| it.excludes(*choice))
        };
        let drawn: Vec<_> = drawn.map(|row| row.0).filter(fits).collect();
        setup.extend(drawn);
    }
    let mut steps = vec![Step::Write { values: pick(rng, Values::ALL), megabytes: 1 }];
    if origin(&setup) != Program::Current {
        let by = pick(rng, &[Route::DataDir, Route::DataDir, Route::Snapshot]);
        steps.push(Step::Migrate { to: Program::Current, by, members: ALL_MEMBERS });
    }
    for _ in 0..2 + rng.below(3) {
        let prelude = if rng.chance(50) { preludes(rng) } else { Vec::new() };
        for mut candidates in [prelude, restores(rng, &setup)] {
            candidates.retain(|step| !focus.without_steps.iter().any(|name| name == step.name()));
            if !candidates.is_empty() {
                steps.push(pick(rng, &candidates));
            }
        }
    }
    Story { seed, setup, steps }
}

/// Steps that add to the history which a restore must reproduce.
fn preludes(rng: &mut Rng) -> Vec<Step> {
    let host = Pick::Position(rng.index(6));
    vec![
        Step::RefuseLearner {},
        Step::RefuseLearner {},
        Step::Requests { count: 100 },
        Step::Requests { count: 400 },
        Step::Compact {},
        Step::MoveLeader { host },
        Step::Replace { host },
        Step::Fail { host: Pick::Leader, by: pick(rng, Outage::ALL) },
        Step::Restore { from: pick(rng, Source::ALL), onto: Target::All },
        Step::Recover { left: Picks(0b111), disks: Condition::Intact, onto: Target::All },
    ]
}

/// The steps that apply to a setup. A step that is listed twice is drawn twice as often.
fn restores(rng: &mut Rng, setup: &Choices) -> Vec<Step> {
    let has = |choice| setup.contains(&choice);
    let from =
        if has(Choice::Backup) && rng.chance(70) { Source::Backup } else { Source::Snapshot };
    let to = pick(rng, &[Point::Newest, Point::Revision, Point::Time, Point::BeforeDelete]);
    let mut steps = vec![
        Step::Rewind { from, to, with: pick(rng, &[Mishap::Nothing, Mishap::OldWal]) },
        Step::Rewind { from, to: Point::Newest, with: Mishap::Nospace },
        Step::RollBackDisks {
            except: pick(rng, &[Spared::None, Spared::Observer, Spared::Observer]),
        },
        Step::DamageSnapshot {},
        Step::FailOver { fence: rng.chance(60) },
    ];
    if has(Choice::ThreeMembers) || has(Choice::FiveMembers) {
        steps.extend([
            Step::Rewind { from, to: Point::Revision, with: Mishap::LateHost },
            Step::Rewind { from, to: Point::Revision, with: Mishap::OldMember },
            Step::Rewind { from: Source::Snapshot, to: Point::Revision, with: Mishap::OldMember },
        ]);
    }
    if !has(Choice::OneMember) {
        steps.push(Step::RestoreOne { host: Pick::Position(rng.index(6)) });
        steps.push(Step::RollBackDisks { except: Spared::Voter });
    }
    if has(Choice::Backup) {
        let by = pick(rng, Defect::ALL);
        steps.extend([Step::Rehearse { to: pick(rng, Point::ALL), copied: rng.chance(40) }; 2]);
        steps.extend([
            Step::DamageBackup { file: BackupFile::Log, by },
            Step::DamageBackup { file: BackupFile::Copy, by },
            Step::DamageBackup { file: pick(rng, BackupFile::ALL), by },
            Step::Rewind { from: Source::Backup, to, with: Mishap::EmptyCluster },
            Step::Rewind { from: Source::Backup, to: Point::Newest, with: Mishap::FirstAttempt },
            Step::SecondCluster { from: pick(rng, Sibling::ALL) },
        ]);
    }
    steps.extend(has(Choice::BackupKey).then_some(Step::LoseBackupKey {}));
    steps
}
