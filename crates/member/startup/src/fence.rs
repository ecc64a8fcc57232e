//! Fence files, which keep a member from starting again beside another cluster with its identity.

use std::fmt;
use std::path::{Path, PathBuf};

use retcd_storage::data_dir::{self, Layout, write_durably};

/// Each cause has a file of its own, because the file may be empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// `etcdutl recover --fence` has replaced the member's cluster.
    Recovery,
    /// The member has bootstrapped a cluster that already existed.
    SecondBootstrap,
}

impl Cause {
    pub fn path(self, layout: &Layout) -> PathBuf {
        layout.member_dir().join(match self {
            Cause::Recovery => "fenced",
            Cause::SecondBootstrap => "fenced-bootstrap",
        })
    }
}

#[derive(Debug, thiserror::Error)]
pub struct Fenced(pub Cause, pub PathBuf);

impl fmt::Display for Fenced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self.0 {
            Cause::Recovery => {
                "this member is fenced: `etcdutl recover --fence` has replaced its cluster. To join \
                 the new cluster, set --join and --cluster-id=any, and only then move the data \
                 directory aside. To read the old data, use `etcdutl recover`; to run the old \
                 cluster again, stop the new one and delete"
            }
            Cause::SecondBootstrap => {
                "this member has bootstrapped a cluster whose ID also has another history, so one side \
                 has lost its data directory. Check which has your data before you move anything. To \
                 join the other side, replace this member, with --initial-cluster-state=existing or \
                 --join set before this directory is moved aside. To keep this side, stop the other \
                 and delete"
            }
        };
        write!(f, "{text} {}", self.1.display())
    }
}

/// Creates the file at `path`. `by` is a peer URL of the other cluster.
///
/// # Errors
/// I/O.
pub fn write(path: &Path, by: &str) -> Result<(), data_dir::Error> {
    let text = format!("The cluster at {by} has fenced this member.\n");
    // An empty file may still fit on a full disk.
    write_durably(path, text.as_bytes()).or_else(|_| write_durably(path, &[]))
}

pub fn check(layout: &Layout) -> Result<(), Fenced> {
    let fences = [Cause::Recovery, Cause::SecondBootstrap].map(|it| Fenced(it, it.path(layout)));
    fences.into_iter().find(|fence| fence.1.exists()).map_or(Ok(()), Err)
}
