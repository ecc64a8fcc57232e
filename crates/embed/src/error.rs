//! Why a member does not start, or has ended.

/// Why a member does not start, or has ended. The texts are for people, and may change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A setting has a wrong value, or contradicts another one.
    #[error("invalid configuration: {0}")]
    Config(String),
    /// The member could not start: a port is taken, the data directory is in use, its files are damaged.
    #[error("the member does not start: {0}")]
    Start(String),
    /// The member ran and could not go on, most likely because of its disk. Nothing that it has acknowledged is lost by that.
    #[error("the member has failed: {0}")]
    Failed(String),
    /// The member was removed from its cluster.
    #[error("the member was removed from its cluster")]
    Removed,
    /// No majority of a [`Cluster`](crate::Cluster) has elected a leader in time.
    #[error("no quorum of members has a leader")]
    NoLeader,
}

impl Error {
    pub(crate) fn config(reason: impl std::fmt::Display) -> Self {
        Error::Config(reason.to_string())
    }

    pub(crate) fn start(reason: impl std::fmt::Display) -> Self {
        Error::Start(reason.to_string())
    }
}
