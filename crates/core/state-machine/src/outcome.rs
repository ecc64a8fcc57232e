//! What applying an entry or reading the store returns.

use retcd_api::raftpb;

use crate::backend::Failure;
use crate::rejection::Rejection;

/// A response without its header.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Response {
    /// `header.revision` of the response.
    pub revision: i64,
    /// The encoded response message without field 1, the header. Empty when no client waits for it.
    pub body: Vec<u8>,
}

/// Result of one entry.
#[derive(Debug)]
pub struct Applied {
    pub index: u64,
    /// The id that the proposer waits for; 0 when there is none (an empty entry).
    pub request_id: u64,
    pub outcome: Result<Response, Rejection>,
    /// The write was done, and took the backend over this member's quota: the alarm is to be raised.
    pub exceeds_quota: bool,
    /// The membership change to apply in Raft, validated: `node_id` is 0 when it was refused. After an accepted one
    /// [`set_conf_state`](crate::StateMachine::set_conf_state) must be called with the resulting
    /// Raft configuration.
    pub conf_change: Option<raftpb::ConfChange>,
    /// A member has published its attributes.
    pub is_publication: bool,
    /// The entry's effects were in the backend already when it was opened, so nothing was done now.
    pub is_skipped: bool,
}

/// Why a read failed: a rejection for the client, or a failure of this member.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Rejection(#[from] Rejection),
    #[error(transparent)]
    Failure(#[from] Failure),
    /// The values that the read must hold at once take more memory than it may use.
    #[error("the read needs {0} bytes of memory")]
    TooLarge(u64),
    /// Returned only by a reader that is [limited to memory](crate::Reader::in_memory).
    #[error("the read needs records from the disk")]
    NeedsDisk,
}
