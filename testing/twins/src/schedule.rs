//! The faults, and the scenarios that a seed makes of them.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use retcd_checkers::Rng;

const DISTANT_ROUND_TRIP: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Fault {
    /// The WAL's device completes no request
    HungWal,
    /// The same without authentication, which changes the path of lease renewals
    HungWalWithoutAuth,
    /// The WAL's file system is frozen, as for a volume snapshot
    FrozenWal,
    /// The WAL's device fails every request with EIO
    FailingWal,
    /// The WAL's file system has no free space
    FullWal,
    /// The database's device completes no request
    HungDatabase,
    /// The database's device hangs, and its pages are not cached
    HungUncachedDatabase,
    /// The database's file system is frozen
    FrozenDatabase,
    /// The database's device fails every request with EIO
    FailingDatabase,
    /// The database's file system has no free space
    FullDatabase,
    /// The data directory is deleted
    DeletedDirectory,
    /// Packets to the other members are dropped
    CannotSend,
    /// Packets from the other members are dropped
    CannotReceive,
    /// The process is stopped by SIGSTOP
    Pause,
    /// A client reads a large range over a narrow link
    NarrowDownload,
    /// A client writes a large value over a narrow link
    NarrowUpload,
    /// A client has thousands of concurrent reads on one connection
    Burst,
    /// A client uses a permission right after it is granted
    RoleChange,
    /// All members are restarted in turn with new addresses, whose names are stale for a second
    RollingRestart,
    /// The name server is silent, and the member is restarted with a new address
    DnsOutage,
    /// Each DNS answer takes 3 s, and the member and one other are restarted with new addresses
    SlowDns,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disk {
    Wal,
    Database,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Role {
    Leader,
    Follower,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Scenario {
    pub(crate) fault: Fault,
    /// The role of the affected member when the fault begins.
    pub(crate) target: Role,
    /// The round-trip time that is added between members.
    pub(crate) round_trip: Option<Duration>,
    /// Shifts the fault relative to lease renewals and the members' timers.
    pub(crate) delay: Duration,
    seed: Option<u64>,
}

/// The properties of a fault.
struct Profile {
    disk: Option<Disk>,
    action: &'static str,
    seconds: u64,
    targets: &'static [Role],
}

impl Fault {
    /// The disk that needs its own volume.
    pub(crate) fn disk(self) -> Option<Disk> {
        self.profile().disk
    }

    pub(crate) fn needs_pods(self) -> bool {
        matches!(self, Fault::RollingRestart | Fault::DnsOutage | Fault::SlowDns)
    }

    /// The workload's `-action`.
    pub(crate) fn action(self) -> &'static str {
        self.profile().action
    }

    /// The fault lasts this long, or until the action has finished.
    pub(crate) fn duration(self) -> Duration {
        Duration::from_secs(self.profile().seconds)
    }

    /// The TTL of the workload's short leases. If a pause is about as long as the TTL, the time of
    /// the last renewal decides whether a lease survives, in either cluster.
    pub(crate) fn short_ttl(self) -> Duration {
        Duration::from_secs(match self {
            // A member without a leader ends its lease streams after 4 to 6 s.
            Fault::CannotReceive => 10,
            // The cluster usually has no quorum for 6 to 9 s.
            Fault::SlowDns => 14,
            _ => 6,
        })
    }

    fn profile(self) -> Profile {
        let targets = Role::value_variants();
        // Longer than the short lease, but too short for gRPC's keepalive to close a connection.
        let member = Profile { disk: None, action: "none", seconds: 11, targets };
        // Longer than every lease, and long enough for the ballast to fill a WAL segment.
        let wal = Profile { disk: Some(Disk::Wal), seconds: 18, ..member };
        let database = Profile { disk: Some(Disk::Database), ..wal };
        let client = |action| Profile { action, seconds: 0, targets: &[Role::Follower], ..member };
        match self {
            Fault::HungWal | Fault::FrozenWal => wal,
            Fault::HungWalWithoutAuth => Profile { targets: &[Role::Leader], ..wal },
            Fault::FailingWal => Profile { disk: wal.disk, ..member },
            Fault::FullWal => Profile { action: "ballast", ..wal },
            Fault::HungDatabase | Fault::FullDatabase => Profile { action: "ballast", ..database },
            Fault::HungUncachedDatabase | Fault::FrozenDatabase => database,
            Fault::FailingDatabase => Profile { disk: database.disk, action: "ballast", ..member },
            // etcd notices the deletion when it purges old files, every 30 s.
            Fault::DeletedDirectory => Profile { action: "late-write", seconds: 31, ..member },
            Fault::CannotSend | Fault::CannotReceive | Fault::RollingRestart => member,
            // In a longer pause, the time of its last renewal would decide the long lease's fate.
            Fault::Pause => Profile { seconds: 8, ..member },
            Fault::NarrowDownload => client("download"),
            Fault::NarrowUpload => client("upload"),
            Fault::Burst => Profile { targets, ..client("burst") },
            Fault::RoleChange => client("role-change"),
            // Longer than a lookup takes to fail, and than etcd needs to reconnect.
            Fault::DnsOutage | Fault::SlowDns => Profile { seconds: 20, ..member },
        }
    }
}

/// Every fault with each of its targets.
pub(crate) fn scenarios() -> Vec<Scenario> {
    let mut all = Vec::new();
    for &fault in Fault::value_variants() {
        for &target in fault.profile().targets {
            all.push(Scenario {
                fault,
                target,
                round_trip: None,
                delay: Duration::ZERO,
                seed: None,
            });
        }
    }
    all
}

/// Chooses the order and the settings. A scenario's settings do not depend on which others are
/// selected, so `--fault` reproduces a part of a run.
pub(crate) fn randomize(selected: &[Scenario], seed: u64) -> Vec<Scenario> {
    let mut rng = Rng::from_seed(seed);
    let (mut remaining, mut schedule) = (scenarios(), Vec::new());
    while !remaining.is_empty() {
        let scenario = remaining.swap_remove(rng.index(remaining.len()));
        let round_trip = rng.one_in(3).then_some(DISTANT_ROUND_TRIP);
        let delay = Duration::from_millis(rng.below(2000));
        if selected.contains(&scenario) {
            schedule.push(Scenario { round_trip, delay, seed: Some(seed), ..scenario });
        }
    }
    schedule
}

/// The name of a fault or a role on the command line.
pub(crate) fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no variant is skipped").get_name().to_owned()
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(seed) = self.seed {
            write!(f, "--seed {seed} ")?;
        }
        write!(f, "--fault {} --target {}", name(&self.fault), name(&self.target))?;
        self.round_trip.map_or(Ok(()), |time| write!(f, " ({} ms apart)", time.as_millis()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_has_every_scenario_and_reproduces_each_one_alone() {
        let whole = randomize(&scenarios(), 7);
        assert_eq!(whole.len(), scenarios().len());
        for scenario in scenarios() {
            assert!(whole.contains(&randomize(&[scenario], 7)[0]));
        }
    }
}
