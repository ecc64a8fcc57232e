//! Free disk space: whether this member's files can still grow, and what is refused when they cannot.
//!
//! Both the log and the database file preallocate space, so a full disk is known before anything fails:
//!
//! | | disk full, preallocated space left | preallocated space used up |
//! |---|---|---|
//! | clients | writes that need space are refused; deletes, compactions, revocations work | full log: all writes are refused |
//! | log | continues in its last segment | the commit loop retries until the entries fit |
//! | database file | is written from its reserve and its free pages | changes stay in memory and in the log |
//! | cluster | a leader transfers the leadership; a follower continues | a follower accepts no entries, and catches up later |
//!
//! A full disk raises no NOSPACE alarm, which would stop the writes of the whole cluster. The member resumes once there is free
//! space.

use std::sync::atomic::{AtomicBool, Ordering};

use retcd_api::error::{Code, RpcError};
use retcd_replica::commit_loop::LOG_IS_FULL;
use retcd_storage::wal::Shortage;

/// Whether this member's files can grow, as reported by the threads that write them.
#[derive(Debug, Default)]
pub struct DiskSpace {
    log: Shortage,
    /// A log write waits for free space.
    is_log_full: AtomicBool,
    is_database_short: AtomicBool,
}

impl DiskSpace {
    pub fn new(log: Shortage) -> Self {
        DiskSpace { log, ..DiskSpace::default() }
    }

    #[inline]
    pub fn is_log_short(&self) -> bool {
        self.log.is_on() || self.is_log_full()
    }

    #[inline]
    pub fn is_log_full(&self) -> bool {
        self.is_log_full.load(Ordering::Relaxed)
    }

    #[inline]
    pub fn is_database_short(&self) -> bool {
        self.is_database_short.load(Ordering::Relaxed)
    }

    /// Returns true if the value changed.
    #[inline]
    pub fn set_log_full(&self, is_full: bool) -> bool {
        set(&self.is_log_full, is_full)
    }

    /// Returns true if the value changed.
    pub(crate) fn set_database_short(&self, is_short: bool) -> bool {
        set(&self.is_database_short, is_short)
    }

    /// Refuses a write that needs space while the disk is full.
    #[inline]
    pub fn check(&self) -> Result<(), RpcError> {
        self.shortage().map_or(Ok(()), |text| Err(RpcError::other(Code::ResourceExhausted, text)))
    }

    /// The error message for clients and operators, if the log or the database is short of space.
    #[inline]
    pub fn shortage(&self) -> Option<&'static str> {
        if self.is_log_short() {
            Some(LOG_IS_FULL)
        } else if self.is_database_short() {
            Some("etcdserver: no space left on this member's disk for its database")
        } else {
            None
        }
    }
}

/// The error for a request that needs a complete flush while the disk is full.
pub(crate) fn unwritten_changes() -> RpcError {
    let text = "etcdserver: no room in the database file for the newest changes";
    RpcError::other(Code::ResourceExhausted, text)
}

/// Reads first, so that an unchanged flag does not invalidate other threads' cache lines.
fn set(flag: &AtomicBool, value: bool) -> bool {
    flag.load(Ordering::Relaxed) != value && flag.swap(value, Ordering::Relaxed) != value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growing_writes_are_refused_while_a_file_is_short() {
        let disk_space = DiskSpace::default();
        disk_space.check().unwrap();
        assert!(disk_space.set_database_short(true) && !disk_space.set_database_short(true));
        assert_eq!(disk_space.check().unwrap_err().code(), Code::ResourceExhausted);
        assert!(disk_space.set_database_short(false));
        disk_space.check().unwrap();
        disk_space.set_log_full(true);
        assert!(disk_space.check().unwrap_err().message().contains("log"));
    }
}
