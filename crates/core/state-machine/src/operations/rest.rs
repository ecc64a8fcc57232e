//! The part of a range response that is measured first and [encoded later](super::pieces).

use retcd_api::etcdserverpb::RangeRequest;

use crate::mvcc::index::Version;

/// What an answer may take of the memory.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Larger answers come in pieces.
    pub whole_bytes: usize,
    /// Size of a piece; a single record may be larger.
    pub piece_bytes: usize,
    /// The most memory for an answer or a sort that needs records from the disk. A read that needs
    /// more fails with [`TooLarge`](crate::ReadError::TooLarge) before it reads them.
    pub held_bytes: usize,
}

impl Limits {
    /// Always the whole answer.
    pub const NONE: Limits =
        Limits { whole_bytes: usize::MAX, piece_bytes: 64 << 10, held_bytes: usize::MAX };
}

/// The part of a range's answer that is not built.
#[derive(Debug)]
pub(crate) struct Rest {
    pub(super) records: Records,
    /// Encoded size of the records.
    pub(super) bytes: u64,
    pub(super) piece_bytes: usize,
    /// No record is larger.
    pub(super) record_bytes_max: u64,
    /// The fields after the records.
    pub(super) end: Vec<u8>,
}

impl Rest {
    pub(crate) fn len(&self) -> u64 {
        self.bytes + self.end.len() as u64
    }
}

/// The records of a [`Rest`].
#[derive(Debug)]
pub(crate) enum Records {
    Keys(KeysFrom),
    /// Found before, and read again by their revisions.
    Sorted(std::vec::IntoIter<Version>),
}

/// The rest of a range in key order.
#[derive(Debug)]
pub(crate) struct KeysFrom {
    pub(super) request: RangeRequest,
    /// Main revision.
    pub(super) at: i64,
    /// The last key before; `None` for all keys of the range.
    pub(super) after: Option<Vec<u8>>,
    pub(super) left: usize,
}
