//! Member and cluster IDs.

/// The ids of a member and of its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ids {
    pub cluster: u64,
    pub member: u64,
}
