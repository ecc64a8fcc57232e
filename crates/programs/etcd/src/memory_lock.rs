//! `--memory-mlock`: locks the process's pages in memory.
//!
//! Pages are locked at their first use, not when they are mapped. The database is mapped with the largest size that it
//! may ever have, so the map must not be locked as a whole: only pages that were read stay in memory. The same holds
//! for stacks and the allocator's reserves.
//!
//! The kernel still counts all mapped pages against the limit. A process with a finite limit could start and later fail
//! at an allocation, so it is refused.

use std::io;

use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Resource, getrlimit};
use rustix::thread::{CapabilitySet, capabilities};

/// Why memory cannot be locked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(
        "--memory-mlock: this process may lock {0} bytes of memory, which is not enough; allow it any amount \
         (ulimit -l unlimited, LimitMEMLOCK=infinity) or give it the capability CAP_IPC_LOCK"
    )]
    Limit(u64),
    #[error("--memory-mlock: the system refuses to lock memory: {0}")]
    Refused(#[source] io::Error),
}

/// Locks all present and future pages of the process.
pub(crate) fn lock() -> Result<(), Error> {
    let is_privileged = capabilities(None)
        .is_ok_and(|capabilities| capabilities.effective.contains(CapabilitySet::IPC_LOCK));
    check(getrlimit(Resource::Memlock).current, is_privileged)?;
    mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)
        .map_err(|error| Error::Refused(error.into()))?;
    tracing::info!("memory is locked: pages that are in use stay in RAM");
    Ok(())
}

/// `limit`: `None` for unlimited.
fn check(limit: Option<u64>, is_privileged: bool) -> Result<(), Error> {
    match limit {
        Some(bytes) if !is_privileged => Err(Error::Limit(bytes)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finite_limit_is_refused_to_the_unprivileged() {
        check(None, false).unwrap();
        check(Some(0), true).unwrap();
        let error = check(Some(8 << 20), false).unwrap_err().to_string();
        assert!(
            error.starts_with("--memory-mlock: this process may lock 8388608 bytes"),
            "{error}"
        );
    }
}
