//! The errors of a bootstrap.

use std::path::PathBuf;

use retcd_replica::start;
use retcd_state_machine::backend::Failure;
use retcd_storage::wal;

use crate::discovery;
use crate::lifeline::Cancelled;

/// Why a member cannot start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Wal(#[from] wal::Error),
    #[error(transparent)]
    DataDir(#[from] retcd_storage::data_dir::Error),
    #[error(transparent)]
    Failure(#[from] Failure),
    #[error(transparent)]
    Log(#[from] start::Error),
    #[error(
        "the log in {} was written by member {found_member:x} of cluster {found_cluster:x}, but its first entries are missing and \
         this configuration makes member {member:x} of cluster {cluster:x}",
        dir.display()
    )]
    OtherMember { dir: PathBuf, found_member: u64, found_cluster: u64, member: u64, cluster: u64 },
    #[error("the log in {} does not tell which member wrote it: {source}", dir.display())]
    Metadata { dir: PathBuf, source: prost::DecodeError },
    #[error("the log in {} is missing, but the database {} exists", dir.display(), database.display())]
    LogMissing { dir: PathBuf, database: PathBuf },
    #[error(
        "the log and the database are missing, but {} has files of an earlier member: restore its files, or replace the \
         member, with --initial-cluster-state=existing or --join. Only if its cluster is gone, empty the data directory to bootstrap \
         a new one",
        .0.display()
    )]
    Leftovers(PathBuf),
    #[error(
        "the log in {} belongs to another history than the database {}, which has {history}: use the \
         WAL directory that was created with the database, or restore again with --wal-dir",
        dir.display(),
        database.display()
    )]
    OtherHistory { dir: PathBuf, database: PathBuf, history: String },
    #[error(
        "{} is left over from another history than that of the database, which has {history}: \
         restored files were copied over the old ones. Move the whole data directory and WAL \
         directory aside, and copy or restore again",
        mark.display()
    )]
    MergedHistories { mark: PathBuf, history: String },
    #[error("listen for peers: {0}")]
    Listen(#[source] std::io::Error),
    #[error(transparent)]
    Cancelled(#[from] Cancelled),
    #[error(transparent)]
    Raft(#[from] retcd_consensus::Error),
    #[error(transparent)]
    Config(#[from] retcd_config::Error),
    #[error(transparent)]
    InitialCluster(#[from] retcd_net::initial_cluster::Error),
    #[error(transparent)]
    Discovery(#[from] discovery::Error),
    #[error(
        "adjusted commit index {commit} exceeds the last WAL entry index {last}: the log has lost entries that the database \
         contains. `etcdutl recover` creates a new cluster from this data directory and those of other members"
    )]
    DatabaseAhead { commit: u64, last: u64 },
    #[error(
        "member {0:x} has already been bootstrapped, but its log is missing here: restore its data directory; or remove \
         the member, add it again and start it with an empty data directory and the settings that `member add` prints; or start \
         it empty with --join"
    )]
    AlreadyBootstrapped(u64),
    #[error(
        "this member has no data, and reaches no running cluster. If other members still have their \
         data, start them first. Otherwise, {0}"
    )]
    OwnBackup(retcd_backup::Error),
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs"
    )]
    NoAnswer,
    #[error(
        "an arbiter cannot be the only member of a cluster: name the others with --join or --initial-cluster"
    )]
    OnlyArbiter,
    #[error(
        "the cluster has added this member as kind {added:?}, but the flags ask for kind {wanted:?}"
    )]
    OtherKind { added: &'static str, wanted: &'static str },
    #[error(
        "this host has no data, and --cluster-id forbids it to bootstrap a cluster: name the members with --join, or restore the data"
    )]
    Pinned,
    #[error(
        "--cluster-id is {pinned:x} (decimal {pinned}), but this member belongs to cluster {found:x} (decimal {found}); a restored or recovered cluster has a new ID"
    )]
    NotPinnedCluster { pinned: u64, found: u64 },
    #[error(transparent)]
    Conversion(#[from] retcd_conversion::Error),
    #[error(
        "the member at {url} runs etcd {version}, which cannot apply retcd's entries. Stop all members before you start retcd on their \
         data directories, upgrade them to etcd 3.5 first, or migrate with `etcdctl snapshot save` and `etcdutl snapshot restore`"
    )]
    OldMember { url: String, version: String },
    #[error("error validating peerURLs {urls}: {reason}")]
    OtherCluster { urls: String, reason: String },
}

impl Error {
    /// Whether the error means that files are damaged.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Error::Wal(error) | Error::Log(start::Error::Wal(error)) => error.is_damage(),
            Error::Log(start::Error::Snapshot(error)) => {
                matches!(error, retcd_storage::snapshot::Error::Damaged { .. })
            }
            Error::Failure(failure) => failure.is_damage,
            Error::Metadata { .. }
            | Error::LogMissing { .. }
            | Error::Raft(retcd_consensus::Error::InvalidState(_)) => true,
            _ => false,
        }
    }
}
