//! Errors of a node. None of them is part of the replicated state.

/// A failed call. The node is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("invalid raft configuration: {0}")]
    InvalidConfig(String),
    /// The state on disk is inconsistent.
    #[error("invalid raft state on disk: {0}")]
    InvalidState(String),
    /// A peer sent a node-local message type, such as `MsgHup`.
    #[error("raft message type {0} is local to a member")]
    LocalMessage(i32),
    /// A response from an id that is not a member, or not any more.
    #[error("member {0:x} is unknown to raft")]
    UnknownPeer(u64),
    #[error("malformed raft message: {0}")]
    Malformed(&'static str),
    /// An observer's source has committed another entry than the observer.
    #[error("member {source_id:x} has committed another entry at index {index} than this member")]
    Diverged { source_id: u64, index: u64 },
    /// A membership change that no configuration allows, such as the removal of the last voter.
    #[error("impossible membership change: {0}")]
    ImpossibleConfChange(String),
}

/// Why a proposal was refused. It had no effect and may be retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("no leader is known")]
    NoLeader,
    #[error("leadership is being transferred")]
    LeaderTransfer,
    #[error("too many bytes wait to be committed")]
    TooManyUncommitted,
    #[error("another membership change is not applied yet")]
    ConfChangePending,
}
