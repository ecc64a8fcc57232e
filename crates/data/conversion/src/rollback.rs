//! Whether a member can return to etcd: the one test of its status, `doctor` and an export.
//!
//! The rollback is open if the etcd that the member came from would start on an export, and accept
//! writes.

use retcd_api::etcdserverpb::AlarmType;
use retcd_api::retcdpb::StoredLimits;
use retcd_state_machine::Reader;
use retcd_state_machine::cluster::Member;
use retcd_storage::wal::SEGMENT_BYTES;

use crate::{Origin, Version};

/// bbolt copies the pages that a commit changes, so even the first put enlarges a dense file.
const FIRST_WRITES_BYTES: u64 = 128 << 10;
/// The smallest segment that the exported log can have.
const LOG_BYTES: u64 = SEGMENT_BYTES / 8;

/// A reason why the rollback is closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error(
        "no export leads to a release before 3.5; export for a newer etcd with --target-version"
    )]
    Unsupported,
    #[error(
        "the cluster version has risen to {cluster}, so etcd {origin} would refuse to start; export \
         with --target-version {cluster} for that release, or stop all members and export each with \
         --target-version {origin}"
    )]
    ClusterVersion { cluster: Version, origin: Version },
    #[error(
        "member {id:x} is an {kind}, which etcd does not support; remove it with `etcdctl member \
         remove` while this member runs. If the cluster cannot start, export the result of `etcdutl \
         recover`"
    )]
    Member { id: u64, kind: &'static str },
    #[error(
        "the cluster limits keys or bytes, and etcd would apply the writes that such a limit \
         refuses; remove these limits with `etcdctl limit remove` while this member runs, and stop \
         it with SIGTERM before the export"
    )]
    Limits,
    #[error(
        "etcd does not compress values, so it needs a quota of about {needed} bytes, but has \
         {quota}; compact the history, or pass a larger --quota-backend-bytes to both the export and \
         etcd"
    )]
    Quota { needed: u64, quota: u64 },
    #[error(
        "no space left for the export: etcd does not compress values, so its files need about \
         {needed} bytes, but {free} are free"
    )]
    Disk { needed: u64, free: u64 },
    #[error(
        "the cluster has {learners} learners, but etcd has --max-learners={max}; promote or remove \
         learners while this member runs, or raise that flag and export with --target-version"
    )]
    Learners { learners: usize, max: usize },
    #[error(
        "the {} alarm is active, so etcd would reject writes too; disarm it while this member runs, \
         or export with --target-version to keep it",
        .0.as_str_name()
    )]
    Alarm(AlarmType),
}

impl Obstacle {
    /// Whether an export for an explicitly named release proceeds despite this.
    pub(crate) fn yields_to_target_version(&self) -> bool {
        matches!(self, Self::ClusterVersion { .. } | Self::Learners { .. } | Self::Alarm(_))
    }
}

/// What the test needs to know about a running or a stopped member.
#[derive(Debug)]
pub struct RollbackFacts {
    pub(crate) cluster_version: Option<Version>,
    pub(crate) members: Vec<Member>,
    /// etcd would apply entries that are subject to a limit of keys or bytes.
    pub(crate) is_limited: bool,
    pub(crate) alarms: Vec<AlarmType>,
    /// The size of etcd's database, or an upper bound.
    pub(crate) database_bytes: u64,
    pub(crate) free_bytes: u64,
}

impl RollbackFacts {
    /// The facts of a running member. Neither reads the disk nor locks the store.
    pub fn of(reader: &Reader, free_bytes: u64) -> Self {
        let members = reader.members();
        RollbackFacts {
            cluster_version: reader.cluster_version().and_then(|it| it.parse().ok()),
            is_limited: limits_capacity(&reader.limits().stored())
                && members.len() > 1
                && !reader.downgrade().is_enabled,
            members,
            alarms: reader.alarms().iter().filter_map(|it| it.alarm.try_into().ok()).collect(),
            database_bytes: database_bytes_max(reader),
            free_bytes,
        }
    }

    /// Everything that closes the rollback to `origin`, the most permanent first.
    pub fn obstacles(&self, origin: &Origin) -> impl Iterator<Item = Obstacle> + use<> {
        let special = self.members.iter().find(|it| !it.kind.is_full());
        let needed = needed_quota(self.database_bytes);
        let learners = self.members.iter().filter(|it| it.is_learner).count();
        let obstacles = [
            (origin.version < Version::V3_5).then_some(Obstacle::Unsupported),
            self.cluster_version
                .filter(|it| *it > origin.version)
                .map(|cluster| Obstacle::ClusterVersion { cluster, origin: origin.version }),
            special.map(|it| Obstacle::Member { id: it.id, kind: it.kind.name() }),
            self.is_limited.then_some(Obstacle::Limits),
            origin
                .quota_backend_bytes
                .filter(|it| needed > *it)
                .map(|quota| Obstacle::Quota { needed, quota }),
            (needed + LOG_BYTES > self.free_bytes)
                .then_some(Obstacle::Disk { needed: needed + LOG_BYTES, free: self.free_bytes }),
            (learners > origin.max_learners)
                .then_some(Obstacle::Learners { learners, max: origin.max_learners }),
            self.alarms.first().copied().map(Obstacle::Alarm),
        ];
        obstacles.into_iter().flatten()
    }
}

pub(crate) fn limits_capacity(stored: &StoredLimits) -> bool {
    stored.limits.iter().filter_map(|it| it.allowed).any(|it| it.keys > 0 || it.bytes > 0)
}

/// The quota with which etcd accepts writes to an exported database of this size. It is rounded, so
/// that the messages of a busy member do not change with each write.
pub fn needed_quota(database_bytes: u64) -> u64 {
    round_up(database_bytes + database_bytes / 100 + FIRST_WRITES_BYTES)
}

/// Rounds up to three significant digits.
fn round_up(bytes: u64) -> u64 {
    bytes.next_multiple_of(10_u64.pow(bytes.ilog10().saturating_sub(2)))
}

/// An upper bound of the size of an exported database. At most a sixteenth of a leaf is padding,
/// and the branch pages add less than a hundredth.
pub fn database_bytes_max(reader: &Reader) -> u64 {
    /// The element of a leaf, and the key of a tombstone.
    const RECORD_BYTES: u64 = 16 + 18;
    const LEASE_BYTES: u64 = 16 + 8 + 32;
    const OTHER_BYTES: u64 = 128 << 10;
    let (records, bytes) = reader.record_totals();
    let leases = reader.lessor().len() as u64;
    let leaves = bytes + records * RECORD_BYTES + leases * LEASE_BYTES + 4 * reader.auth_bytes();
    leaves + leaves / 12 + OTHER_BYTES
}
