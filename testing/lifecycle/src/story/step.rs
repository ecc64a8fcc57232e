//! Steps: what operators, faults and clients do to a cluster, and how a story file spells that.
//!
//! A step that does not apply to the cluster as it is by then is skipped. So any part of a story is a story, too.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use anyhow::{Context, bail};

use super::operator::{Access, Endpoints, Trouble};
use super::pods::Names;
use super::restores::{BackupFile, Defect, Mishap, Point, Sibling, Spared};
use super::words::words;

/// Declares the steps, with their spelling: `name field=value …`.
macro_rules! steps {
    ($($(#[$doc:meta])* $variant:ident = $word:literal { $($field:ident: $type:ty),* },)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Step {
            $($(#[$doc])* $variant { $($field: $type),* },)*
        }

        impl Step {
            pub(crate) const NAMES: &[&str] = &[$($word,)*];

            pub(crate) fn name(&self) -> &'static str {
                match self {
                    $(Self::$variant { .. } => $word,)*
                }
            }
        }

        impl fmt::Display for Step {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.write_str(self.name())?;
                match self {
                    $(Self::$variant { $($field),* } => {
                        $(write!(formatter, " {}={}", stringify!($field), $field)?;)*
                    })*
                }
                Ok(())
            }
        }

        impl FromStr for Step {
            type Err = anyhow::Error;

            fn from_str(line: &str) -> anyhow::Result<Self> {
                let (name, mut fields) = split(line)?;
                let step = match name {
                    $($word => Self::$variant { $($field: take(&mut fields, stringify!($field))?),* },)*
                    _ => bail!("{name:?} is none of {}", Self::NAMES.join(", ")),
                };
                match fields.keys().next() {
                    Some(field) => bail!("{name} has no field {field:?}"),
                    None => Ok(step),
                }
            }
        }
    };
}

steps! {
    Write = "write" { values: Values, megabytes: u32 },
    /// Random requests of every kind, from random users.
    Requests = "requests" { count: u32 },

    Add = "add" { kind: Kind, by: Admission },
    Remove = "remove" { host: Pick },
    /// Removes a member, and adds its host again with an empty disk.
    Replace = "replace" { host: Pick },
    MoveLeader = "move-leader" { host: Pick },
    /// Changes the program of at most so many members: an upgrade, a rollback or a migration.
    Migrate = "migrate" { to: Program, by: Route, members: u32 },
    /// All disks are lost, and the cluster is restored.
    Restore = "restore" { from: Source, onto: Target },
    /// All members end. Some disks are left, of which the first may be damaged, and the cluster is recovered from them.
    Recover = "recover" { left: Picks, disks: Condition, onto: Target },
    RotateKeys = "rotate-keys" {},
    Defragment = "defragment" { host: Pick },
    /// Opens `etcdctl console` with one member as its endpoint.
    Console = "console" { host: Pick },
    /// Deletes a key beside a lock, and brings it back with the `kv` commands, through a context.
    RestorePrefix = "restore-prefix" { host: Pick },
    Compact = "compact" {},
    /// Sets a limit, and lets a client try to exceed it.
    SetLimit = "set-limit" { of: Limit },
    RemoveLimits = "remove-limits" {},
    /// Ends all faults, and does what the manual says about those that do not end by themselves.
    Repair = "repair" {},

    /// Restores the backup, or a copy of it, into a temporary member.
    Rehearse = "rehearse" { to: Point, copied: bool },
    /// Restores the whole cluster to an earlier state.
    Rewind = "rewind" { from: Source, to: Point, with: Mishap },
    /// Restores a snapshot on one voter while the others run.
    RestoreOne = "restore-one" { host: Pick },
    /// Rolls the hosts back to snapshots of their disks.
    RollBackDisks = "roll-back-disks" { except: Spared },
    /// Verifies and restores copies of the backup, each with one damaged file.
    DamageBackup = "damage-backup" { file: BackupFile, by: Defect },
    DamageSnapshot = "damage-snapshot" {},
    LoseBackupKey = "lose-backup-key" {},
    /// Adds one learner too many, which leaves a rejected entry in the log.
    RefuseLearner = "refuse-learner" {},
    /// Runs another cluster with the same backup URL for a while.
    SecondCluster = "second-cluster" { from: Sibling },
    /// Recovers a new cluster from an observer while the voters run.
    FailOver = "fail-over" { fence: bool },

    /// Injects a fault on `host` and one on an `other` host, and follows the plan of `doctor`.
    Incident = "incident" {
        fault: Trouble, host: Pick, and: Trouble, other: Pick, access: Access, endpoints: Endpoints
    },

    /// A fault that lasts until the host returns.
    Fail = "fail" { host: Pick, by: Outage },
    /// A host stops, and misses so much data. It stays down until it returns.
    Lag = "lag" { host: Pick, megabytes: u32 },
    /// A follower receives a database over a narrow link, while so much data is written.
    CopyUnderWrites = "copy-under-writes" { host: Pick, megabytes: u32 },
    Return = "return" { host: Pick, how: Comeback },
    LoseDisks = "lose-disks" { hosts: Picks },
    LoseLog = "lose-log" { host: Pick },
    FlipBit = "flip-bit" { host: Pick, file: File, when: Moment },
    /// A record changes in the database of a stopped member, with checksums that fit.
    Diverge = "diverge" { host: Pick },
    /// The disk of a host is full for some seconds.
    FillDisk = "fill-disk" { host: Pick },
    /// Raises the CORRUPT alarm, which stays until a step needs to write.
    RaiseAlarm = "raise-alarm" {},

    /// Replaces the pods of some hosts, while the name server is in this state.
    Reschedule = "reschedule" { hosts: Picks, names: Names },
    /// Sends SIGTERM to a pod that waits for its cluster.
    StopStarting = "stop-starting" {},
    /// Starts a member with an empty volume and `--initial-cluster-state=existing`.
    StartEmpty = "start-empty" { host: Pick },
    /// Adds a learner that gets the address of a voter, whose name is stale.
    TakeAddress = "take-address" { host: Pick },
    /// Starts two of three voters with empty volumes, one at the stale address of the third.
    LoseVolumes = "lose-volumes" {},
}

words! {
    Values {
        /// They do not compress.
        Random = "random",
        /// Objects of one kind, which share most of their text.
        Objects = "objects",
        /// Objects of one kind, and then of another.
        Mixed = "mixed",
    }
}

words! {
    Kind {
        Voter = "voter",
        Learner = "learner",
        Observer = "observer",
        Arbiter = "arbiter",
    }
}

words! {
    Admission {
        Join = "join",
        MemberAdd = "member-add",
    }
}

words! {
    Program {
        /// The programs under test.
        Current = "current",
        LastRelease = "last-release",
        Etcd34 = "etcd-3.4",
        /// 3.5.1, whose database misses most changes of members.
        Etcd35 = "etcd-3.5",
        LateEtcd35 = "etcd-3.5-late",
        Etcd36 = "etcd-3.6",
        Etcd37 = "etcd-3.7",
    }
}

impl Program {
    pub(crate) fn is_etcd(self) -> bool {
        !matches!(self, Program::Current | Program::LastRelease)
    }

    pub(crate) fn is_before_3_6(self) -> bool {
        matches!(self, Program::Etcd34 | Program::Etcd35 | Program::LateEtcd35)
    }

    /// Major and minor number of a release of etcd.
    pub(crate) fn minor(self) -> Option<&'static str> {
        Some(self.word().strip_prefix("etcd-")?.trim_end_matches("-late"))
    }
}

words! {
    /// The methods of `docs/migrate/`.
    Route {
        DataDir = "data-dir",
        Members = "members",
        Snapshot = "snapshot",
    }
}

words! {
    Source {
        Snapshot = "snapshot",
        Backup = "backup",
    }
}

words! {
    /// Where the command runs that makes a new cluster.
    Target {
        /// On the host of each voter, with the flags of a first start.
        All = "all",
        /// On one host, with these flags. The other hosts are added afterwards.
        One = "one",
        /// The same without these flags, as in the manual's first example.
        Defaults = "defaults",
    }
}

words! {
    Condition {
        Intact = "intact",
        ReadOnly = "read-only",
        DamagedDatabase = "damaged-database",
        DamagedLog = "damaged-log",
    }
}

words! {
    Limit {
        Reads = "reads",
        Writes = "writes",
        Keys = "keys",
    }
}

words! {
    Outage {
        Stop = "stop",
        Kill = "kill",
        Pause = "pause",
        Partition = "partition",
    }
}

words! {
    Comeback {
        Plain = "plain",
        /// Over a link so narrow that the host stays behind if it has missed much.
        Narrow = "narrow",
        /// At the moment when the leader is killed.
        WithoutLeader = "without-leader",
    }
}

words! {
    File {
        Database = "database",
        Log = "log",
        Snapshot = "snapshot",
    }
}

words! {
    Moment {
        Running = "running",
        Stopped = "stopped",
    }
}

/// One of the hosts that a step applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pick {
    /// The leader, or else the first host.
    Leader,
    /// The host at this position, modulo their number.
    Position(usize),
}

impl fmt::Display for Pick {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Pick::Leader => formatter.write_str("leader"),
            Pick::Position(position) => position.fmt(formatter),
        }
    }
}

impl FromStr for Pick {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        match text {
            "leader" => Ok(Pick::Leader),
            _ => Ok(Pick::Position(text.parse().context("a host is `leader` or a number")?)),
        }
    }
}

/// Several hosts: bit n stands for the host at position n, modulo their number. Spelled as a list, such as `0,2`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Picks(pub(crate) u8);

impl Picks {
    pub(crate) fn positions(self) -> impl Iterator<Item = usize> {
        (0..8).filter(move |position| self.0 & (1 << position) != 0)
    }
}

impl fmt::Display for Picks {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let positions: Vec<String> = self.positions().map(|it| it.to_string()).collect();
        formatter.write_str(&positions.join(","))
    }
}

impl FromStr for Picks {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let bit = |position: &str| 1_u8.checked_shl(position.parse().ok()?);
        let bits = text.split(',').try_fold(0, |bits, position| Some(bits | bit(position)?));
        bits.map(Picks).context("hosts are numbers from 0 to 7, with commas between them")
    }
}

type Fields<'a> = BTreeMap<&'a str, &'a str>;

fn split(line: &str) -> anyhow::Result<(&str, Fields<'_>)> {
    let mut words = line.split_whitespace();
    let name = words.next().context("the step has no name")?;
    let mut fields = Fields::new();
    for word in words {
        let (field, value) = word.split_once('=').with_context(|| format!("{word:?} lacks `=`"))?;
        anyhow::ensure!(fields.insert(field, value).is_none(), "{field} is given twice");
    }
    Ok((name, fields))
}

fn take<T: FromStr<Err: Into<anyhow::Error>>>(
    fields: &mut Fields<'_>,
    field: &str,
) -> anyhow::Result<T> {
    let text = fields.remove(field).with_context(|| format!("{field}= is missing"))?;
    text.parse().map_err(Into::into).with_context(|| format!("{field}={text}"))
}
