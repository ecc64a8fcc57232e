//! Why a backup cannot be written, read or restored as requested.

use std::path::PathBuf;

use retcd_state_machine::backend::Failure;

use crate::cause::{cause, is_archived, is_refusal};
use crate::names::HistoryName;
use crate::times::{Pair, Point, format_time};

/// Why a backup cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{location:?} is not a valid backup location: {reason}")]
    Location { location: String, reason: String },

    #[error("cannot {operation} {name}: {}", cause(.source))]
    Store { operation: &'static str, name: String, source: object_store::Error },

    #[error("{name} is damaged: {reason}")]
    Damaged { name: String, reason: &'static str },

    #[error("the backup is encrypted: pass its key with --backup-key-file")]
    Encrypted,

    #[error(
        "{name} was encrypted with another key: add that key to --backup-key-file, after the newest one"
    )]
    OtherKey { name: String },

    #[error(
        "{name} is not encrypted, so with a key it is not trusted: --allow-unencrypted restores data from before the \
             backup was encrypted"
    )]
    Unencrypted { name: String },

    #[error(
        "{location} is not mounted, and the backup was on a file system of its own: mount it, or run `etcdutl backup init {location}` to begin one here"
    )]
    NotMounted { location: String },

    #[error(
        "the backup of this cluster is not at {location} any more: mount or restore it, or run `etcdutl backup init {location}` to begin a new one here"
    )]
    Gone { location: String },

    #[error("{} is not a valid key file: it needs 32 bytes (raw, hex or base64), followed by any older keys in the same form", path.display())]
    KeyFile { path: PathBuf },

    #[error("cannot {operation} {}: {source}", path.display())]
    Io { operation: &'static str, path: PathBuf, source: std::io::Error },

    #[error("there is no backup at {location}")]
    Nothing { location: String },

    #[error("there is no backup of cluster {history} at this location, only of {others}")]
    NoSuchHistory { history: HistoryName, others: String },

    /// With a description of each history.
    #[error("no cluster at this location continues all the others, so choose one with --cluster")]
    SeveralHistories(Vec<(HistoryName, String)>),

    #[error(
        "a new cluster must not take the place of its own backup at {location}. Rebuild the cluster \
         with `etcdutl restore --from {location}` and this member's flags; or, to start afresh on \
         purpose, run `etcdutl backup init {location}`"
    )]
    OwnBackup { location: String },

    #[error(
        "the copies of cluster {history} expire faster than they can be read: raise \
         --backup-max-copies or --backup-max-age"
    )]
    Outrun { history: HistoryName },

    #[error("{0}. Earlier histories can be chosen with --cluster; see `etcdutl backup list`")]
    InLaterHistory(Box<Error>),

    #[error(
        "{history} has the logs of two clusters from entry {index} on, as after a disk was cloned; \
         those entries are not used"
    )]
    Forked { history: HistoryName, index: u64 },

    #[error("the backup of cluster {history} has no usable copy of the database")]
    NoCopy { history: HistoryName },

    #[error(
        "cluster {history} can be restored, but has no hash to compare with: an older release has \
         written the backup, or its head is new or lost"
    )]
    NoHash { history: HistoryName },

    #[error("the backup does not reach that far back: it begins at revision {revision}{}", time_ms.map_or_default(|it| format!(" of {}", format_time(it))))]
    TooEarly { revision: i64, time_ms: Option<i64> },

    #[error(
        "cluster {history}: {shortfall}. With --accept-data-loss, a restore gives revision {} of {}",
        point.revision,
        format_time(point.time_ms)
    )]
    Short { history: HistoryName, point: Point, shortfall: Box<Shortfall> },

    #[error("the usable part of the backup has no deletion of {key}: {shortfall}")]
    DeletionUnknown { key: String, shortfall: Box<Shortfall> },

    #[error(
        "the backup has no revision {revision}: --force-new-cluster has raised a lower one to {next}"
    )]
    SkippedRevision { revision: i64, next: i64 },

    #[error(
        "the last deletion under the prefix may not be the one that you mean. --to-revision {} is \
         before it{}. --to-time reaches earlier ones, and so does a deleted key after --before-delete",
        last - 1,
        earlier.map_or_default(|it| format!(", and --to-revision {} before the previous one", it - 1))
    )]
    OtherDeletions { last: i64, earlier: Option<i64> },

    #[error("the backup has no deletion of {key}")]
    NeverDeleted {
        key: String,
        /// Deletions up to this revision were compacted before the oldest copy.
        compacted_revision: i64,
    },

    #[error(
        "this member has no backup key, and cannot tell whether the location is encrypted: {0}. \
         Give the cluster its own --backup-url, or run `etcdutl backup init` for this one"
    )]
    MayBeEncrypted(Box<Error>),

    #[error("this member has not caught up with its cluster")]
    Behind,

    #[error("the copy is not needed any more")]
    GivenUp,

    #[error("a part of the backup cannot be {0}")]
    Seal(&'static str),

    #[error("cannot read the member's database: {0}")]
    Source(String),

    #[error(transparent)]
    Conversion(#[from] retcd_conversion::Error),

    #[error(transparent)]
    Failure(#[from] Failure),
}

/// Why a restored state is not known to be the requested one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Shortfall {
    #[error("the log has a gap at entry {index}, where a file is missing or unusable")]
    Gap { index: u64 },
    #[error("the backup ends at revision {revision}")]
    EndsAtRevision { revision: i64 },
    #[error("the backup ends at {}, so later writes may be missing", format_time(*time_ms))]
    EndsAtTime { time_ms: i64 },
    #[error(
        "the backup ends at {}, so it may lack the last deletion. If its last one is the accident, \
         use --to-revision {revision}",
        format_time(*time_ms)
    )]
    LaterDeletion { time_ms: i64, revision: i64 },
    #[error(
        "the times of the writes between {before} and {after} are unknown: choose a --to-revision \
         from {} to {}",
        before.revision,
        after.revision
    )]
    WideBracket { before: Pair, after: Pair },
    #[error(
        "no time is confirmed after {before}, as without a quorum of members or of agreeing clocks: \
         choose a --to-revision from {} to {revision}",
        before.revision
    )]
    Unconfirmed { before: Pair, revision: i64 },
    #[error(
        "the clock jumped between {before} and {after}: choose a --to-revision, from {} on if the \
         clock was right before",
        before.revision
    )]
    ClockJump { before: Pair, after: Pair },
    #[error(
        "the times contradict each other: {before} and {after} are followed by {later}. Choose a \
         --to-revision: {} if the clock was right at first, or from {} on if it was right later",
        before.revision,
        later.revision
    )]
    Contradiction { before: Pair, after: Pair, later: Pair },
    #[error("entry {index} replays to revision {found}, but the cluster had revision {recorded}")]
    Diverged { index: u64, recorded: i64, found: i64 },
    #[error("the restored state differs from the cluster's hash at revision {revision}")]
    OtherHash { revision: i64 },
}

impl Error {
    /// Whether an object may be intact, and only a key or a permission is lacking.
    pub(crate) fn is_obstacle(&self) -> bool {
        self.is_about_keys() || matches!(self, Error::Store { .. })
    }

    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Error::Store { source, .. } if is_refusal(source))
    }

    pub(crate) fn is_archived(&self) -> bool {
        matches!(self, Error::Store { source, .. } if is_archived(source))
    }

    /// The member must not write, and trying again changes nothing until it is given the key.
    pub(crate) fn is_about_keys(&self) -> bool {
        matches!(self, Error::Encrypted | Error::OtherKey { .. })
    }

    pub(crate) fn io(
        operation: &'static str,
        path: &std::path::Path,
    ) -> impl FnOnce(std::io::Error) -> Error {
        let path = path.to_owned();
        move |source| Error::Io { operation, path, source }
    }
}
