//! Choices: everything that a run can include or leave out. The coverage report counts their pairs.

use std::collections::BTreeSet;

use super::words::words;

pub(crate) type Choices = BTreeSet<Choice>;

words! {
    /// The choices up to [`Choice::LAST_OF_SETUP`] stand in the `setup` line of a story. A run records the others as its steps
    /// take effect.
    Choice {
        OneMember = "1-member",
        ThreeMembers = "3-members",
        FiveMembers = "5-members",
        TwoAndArbiter = "2-and-arbiter",
        /// The cluster gets an observer as soon as it runs.
        Observer = "observer",
        /// The first members start with `--join` instead of `--initial-cluster`.
        Join = "join",
        /// The first member runs the programs under test from the start, beside those of the origin.
        Mixed = "mixed",
        /// The first member starts alone and the others are added one by one, as with kubeadm.
        Grown = "grown",
        /// The cluster gets a learner that is not promoted.
        Learner = "learner",

        Mtls = "mtls",
        Auth = "auth",
        /// Members of the programs under test have `--auth-file`, with the user root.
        AuthFile = "auth-file",
        /// Members of the programs under test have `--allow-legacy-access`.
        LegacyAccess = "legacy-access",
        EqualKeys = "equal-keys",
        DifferentKeys = "different-keys",
        /// Encryption keys come from `--encryption-key-command` instead of a file.
        KeyCommand = "key-command",
        Compression = "compression",
        /// A prefix has a limit of keys from the start.
        Limits = "limits",
        Backup = "backup",
        /// The backup is in an object store.
        Bucket = "bucket",
        BackupKey = "backup-key",
        /// The backup gets a copy of the database every few seconds.
        FrequentCopies = "frequent-copies",
        WalDir = "wal-dir",
        SmallQuota = "small-quota",
        /// Observers are started without the raised quota of the voters.
        UnequalQuotas = "unequal-quotas",
        SmallDisk = "small-disk",
        /// Members of the programs under test have a `--memory-limit-bytes` of 128 MiB.
        SmallMemory = "small-memory",
        /// Test builds keep 64 KiB of the log in memory, and have WAL segments of 1 MiB.
        SmallLog = "small-log",
        /// Hosts are containers that know each other by name, and get another address at each start.
        Pods = "pods",
        /// Members are 50 ms apart.
        SlowLinks = "slow-links",
        /// `--replace-after` is an hour, longer than any run.
        ReplaceAfter = "replace-after",
        FrequentSnapshots = "frequent-snapshots",
        /// Hosts that start after the cluster was made get its ID as `--cluster-id`.
        Pinned = "pinned",
        /// The leader compares hashes every few seconds.
        CorruptCheck = "corrupt-check",

        BeganOnEtcd34 = "began-on-etcd-3.4",
        BeganOnEtcd35 = "began-on-etcd-3.5",
        BeganOnLateEtcd35 = "began-on-etcd-3.5-late",
        BeganOnEtcd36 = "began-on-etcd-3.6",
        BeganOnEtcd37 = "began-on-etcd-3.7",
        BeganOnLastRelease = "began-on-last-release",
        /// etcd 3.5 holds keys of the v2 API.
        V2Keys = "v2-keys",
        /// Each migration from etcd is first tried with a flag that retcd refuses.
        RefusedSettings = "refused-settings",
        /// A shadow follows the cluster before each migration from etcd.
        Shadow = "shadow",
        /// Each migration from etcd uses `--hold-cluster-version`.
        Hold = "hold",
        PromotedLearner = "promoted-learner",
        RemovedMember = "removed-member",
        EarlierRestore = "earlier-restore",
        /// The log does not reach back to the first entry, so new members receive a database.
        TruncatedLog = "truncated-log",

        Add = "add",
        Remove = "remove",
        Replace = "replace",
        MoveLeader = "move-leader",
        Upgrade = "upgrade",
        RollBack = "roll-back",
        MigrateInByDataDir = "migrate-in-by-data-dir",
        MigrateInByMembers = "migrate-in-by-members",
        MigrateInBySnapshot = "migrate-in-by-snapshot",
        MigrateOutByDataDir = "migrate-out-by-data-dir",
        MigrateOutByMembers = "migrate-out-by-members",
        MigrateOutBySnapshot = "migrate-out-by-snapshot",
        RestoreSnapshot = "restore-snapshot",
        RestoreBackup = "restore-backup",
        Recover = "recover",
        RotateKeys = "rotate-keys",
        Console = "console",
        RestorePrefix = "restore-prefix",
        Defragment = "defragment",
        Compact = "compact",
        SetLimit = "set-limit",
        RemoveLimits = "remove-limits",

        Rehearse = "rehearse",
        Rewind = "rewind",
        LateHost = "late-host",
        OldMember = "old-member",
        OldWal = "old-wal",
        EmptyCluster = "empty-cluster",
        FirstAttempt = "first-attempt",
        RestoredAlarm = "restored-alarm",
        RestoreOne = "restore-one",
        RollBackDisks = "roll-back-disks",
        DamageBackup = "damage-backup",
        DamageSnapshot = "damage-snapshot",
        LoseBackupKey = "lose-backup-key",
        RefuseLearner = "refuse-learner",
        SecondCluster = "second-cluster",
        FailOver = "fail-over",
        Fence = "fence",
        Incident = "incident",

        Stop = "stop",
        Kill = "kill",
        Pause = "pause",
        Partition = "partition",
        Lag = "lag",
        CopyUnderWrites = "copy-under-writes",
        NarrowLink = "narrow-link",
        LoseDisk = "lose-disk",
        LoseSeveralDisks = "lose-several-disks",
        LoseLog = "lose-log",
        FlipBit = "flip-bit",
        Diverge = "diverge",
        FullDisk = "full-disk",
        ReadOnlyDisk = "read-only-disk",
        CorruptAlarm = "corrupt-alarm",
        Reschedule = "reschedule",
        StopStarting = "stop-starting",
        StartEmpty = "start-empty",
        TakeAddress = "take-address",
        LoseVolumes = "lose-volumes",

        Requests = "requests",
        RandomValues = "random-values",
        CompressibleValues = "compressible-values",
    }
}

/// A setup has exactly one of these.
pub(crate) const SIZES: &[Choice] =
    &[Choice::OneMember, Choice::ThreeMembers, Choice::FiveMembers, Choice::TwoAndArbiter];
pub(crate) const ORIGINS: &[Choice] = &[
    Choice::BeganOnLastRelease,
    Choice::BeganOnEtcd34,
    Choice::BeganOnEtcd35,
    Choice::BeganOnLateEtcd35,
    Choice::BeganOnEtcd36,
    Choice::BeganOnEtcd37,
];
const ETCD_ORIGINS: &[Choice] = ORIGINS.split_at(1).1;
/// The releases that can form a cluster with retcd.
const MIXABLE_ORIGINS: &[Choice] = ETCD_ORIGINS.split_at(1).1;
/// The choices that change a migration from etcd.
pub(crate) const OF_MIGRATION: &[Choice] = &[Choice::RefusedSettings, Choice::Shadow, Choice::Hold];
pub(crate) const KEYS: &[Choice] = &[Choice::EqualKeys, Choice::DifferentKeys];

/// A setup has at most one choice of each group.
const EXCLUSIVE: &[&[Choice]] = &[
    SIZES,
    ORIGINS,
    KEYS,
    &[Choice::Grown, Choice::Join],
    // The mock of the object store listens on loopback.
    &[Choice::Pods, Choice::Bucket],
    &[Choice::Grown, Choice::TwoAndArbiter],
    // etcd cannot join a cluster of a newer version.
    &[Choice::Grown, Choice::Mixed],
    &[Choice::SmallQuota, Choice::UnequalQuotas],
    &[Choice::OneMember, Choice::Mixed],
    &[Choice::AuthFile, Choice::BeganOnLastRelease],
    &[Choice::AuthFile, Choice::Mixed],
    &[Choice::V2Keys, Choice::Mixed],
    &[Choice::BeganOnEtcd34, Choice::Mixed],
    &[Choice::RefusedSettings, Choice::BeganOnLastRelease],
    &[Choice::Shadow, Choice::BeganOnEtcd34, Choice::BeganOnLastRelease],
    &[Choice::Hold, Choice::BeganOnEtcd34, Choice::BeganOnLastRelease],
    &[
        Choice::V2Keys,
        Choice::BeganOnEtcd34,
        Choice::BeganOnEtcd36,
        Choice::BeganOnEtcd37,
        Choice::BeganOnLastRelease,
    ],
];

/// What etcd does not have, so that no cluster of etcd begins with it.
const NOT_ON_ETCD: &[Choice] =
    &[Choice::TwoAndArbiter, Choice::Observer, Choice::Join, Choice::Limits, Choice::AuthFile];

/// A choice that needs one of some others.
const NEEDS: &[(Choice, &[Choice])] = &[
    (Choice::Mixed, ORIGINS),
    (Choice::AuthFile, &[Choice::Auth]),
    (Choice::LegacyAccess, &[Choice::Auth]),
    (Choice::KeyCommand, KEYS),
    (Choice::Bucket, &[Choice::Backup]),
    (Choice::BackupKey, &[Choice::Backup]),
    (Choice::FrequentCopies, &[Choice::Backup]),
    (Choice::RefusedSettings, ETCD_ORIGINS),
    (Choice::Shadow, MIXABLE_ORIGINS),
    (Choice::Hold, MIXABLE_ORIGINS),
    (Choice::V2Keys, &[Choice::BeganOnEtcd35, Choice::BeganOnLateEtcd35]),
];

impl Choice {
    const LAST_OF_SETUP: Choice = Choice::TruncatedLog;

    pub(crate) fn is_of_setup(self) -> bool {
        self <= Self::LAST_OF_SETUP
    }

    /// Whether no setup has both choices.
    pub(crate) fn excludes(self, other: Choice) -> bool {
        let is_unknown_to =
            |one, other| NOT_ON_ETCD.contains(&one) && ETCD_ORIGINS.contains(&other);
        let is_in_group = |group: &&[Choice]| group.contains(&self) && group.contains(&other);
        let needs_etcd = |one, other| {
            (one == Choice::V2Keys || OF_MIGRATION.contains(&one)) && NOT_ON_ETCD.contains(&other)
        };
        self != other
            && (EXCLUSIVE.iter().any(is_in_group)
                || is_unknown_to(self, other)
                || is_unknown_to(other, self)
                || needs_etcd(self, other)
                || needs_etcd(other, self))
    }
}

/// Checks that a cluster can begin with these choices.
pub(crate) fn check_setup(setup: &Choices) -> anyhow::Result<()> {
    let has_any = |choices: &[Choice]| choices.iter().any(|choice| setup.contains(choice));
    let list =
        |choices: &[Choice]| choices.iter().map(|it| it.word()).collect::<Vec<_>>().join(", ");
    anyhow::ensure!(has_any(SIZES), "the setup needs one of {}", list(SIZES));
    for &choice in setup {
        anyhow::ensure!(choice.is_of_setup(), "{choice} is the effect of a step, not of the setup");
        if let Some(other) = setup.iter().find(|other| choice.excludes(**other)) {
            anyhow::bail!("{choice} and {other} exclude each other");
        }
    }
    for (choice, others) in NEEDS {
        let is_met = !setup.contains(choice) || has_any(others);
        anyhow::ensure!(is_met, "{choice} needs one of {}", list(others));
    }
    Ok(())
}
