//! Failpoints: places in the server where a test can stop the process, slow it down, or make a step fail.
//!
//! Names and protocol are those of etcd's test builds, so etcd's own tests use them. `GOFAIL_FAILPOINTS` activates some at
//! the start (`raftBeforeSave=sleep("1s");beforeCommit=panic`), and `GOFAIL_HTTP` names an address for the rest:
//!
//! | request | effect |
//! |---|---|
//! | `GET /` | all points with their actions |
//! | `PUT /NAME`, the action as body | activates a point |
//! | `DELETE /NAME` | deactivates it |
//!
//! Only builds with the feature `active` have any of this (`cargo build --features failpoints`). In all others the functions
//! here are empty.

#[cfg(feature = "active")]
mod action;
#[cfg(feature = "active")]
mod http;
#[cfg(feature = "active")]
mod registry;

#[cfg(feature = "active")]
pub use registry::{error, hit, start};

/// Whether this is a test build.
pub const IS_ACTIVE: bool = cfg!(feature = "active");

/// Whether a test wants a log whose limits a few megabytes of writes reach, by setting
/// `RETCD_SMALL_LOG`. Only debug builds and those with failpoints read that variable.
pub fn has_small_log() -> bool {
    (IS_ACTIVE || cfg!(debug_assertions)) && std::env::var_os("RETCD_SMALL_LOG").is_some()
}

/// Takes the point's action: nothing, a pause, or the end of the process.
#[cfg(not(feature = "active"))]
#[inline]
pub fn hit(_name: &'static str) {}

/// The error that the step has to return, if a test wants one.
#[cfg(not(feature = "active"))]
#[inline]
pub fn error(_name: &'static str) -> Option<String> {
    None
}

/// Reads the environment variables.
#[cfg(not(feature = "active"))]
#[inline]
pub fn start() {}

/// The points of etcd that mean the same here.
#[cfg(feature = "active")]
const NAMES: &[&str] = &[
    // The commit path.
    "raftBeforeSave",
    "raftAfterSave",
    "raftBeforeLeaderSend",
    "raftBeforeFollowerSend",
    "raftBeforeSaveSnap",
    "raftAfterSaveSnap",
    "raftBeforeApplySnap",
    "raftAfterApplySnap",
    "raftAfterWALRelease",
    "raftBeforeWALSaveSnaphot",
    "walBeforeSync",
    "walAfterSync",
    "beforeApplyOneEntryNormal",
    "beforeApplyOneConfChange",
    "applyBeforeOpenSnapshot",
    "applyAfterOpenSnapshot",
    // The database.
    "beforeCommit",
    "afterCommit",
    "commitBeforePreCommitHook",
    "commitAfterPreCommitHook",
    "beforeStartDBTxn",
    "afterStartDBTxn",
    "beforeWritebackBuf",
    "afterWritebackBuf",
    "compactBeforeCommitScheduledCompact",
    "compactAfterCommitScheduledCompact",
    "compactAfterAcquiredBatchTxLock",
    "compactBeforeCommitBatch",
    "compactAfterCommitBatch",
    "compactBeforeSetFinishedCompact",
    "compactAfterSetFinishedCompact",
    "defragOpenFileError",
    "defragBeforeCopy",
    "defragBeforeRename",
    "defragdbFail",
    "snapDBRenameBeforeDirSync",
    "snapDBDirSyncError",
    // Clients and other members.
    "beforeSendWatchResponse",
    "beforeCheckpointInLeaseRenew",
    "beforeLookupWhenLeaseTimeToLive",
];
