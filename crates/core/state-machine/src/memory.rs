//! Memory of the state machine: what the index takes.
//!
//! The index's size is computed from counters, not measured. So it is cheap, and members with the
//! same keys arrive at the same figure.

/// A key in the index with its list of versions, without its name.
pub(crate) const KEY_BYTES: u64 = 136;
/// A version other than the newest.
pub(crate) const VERSION_BYTES: u64 = 24;
/// A record in the history tail, without its data.
pub(crate) const RECORD_BYTES: usize = 96;
/// What a deleted key takes until it is flushed: its record, a page entry and a watch event. Each
/// also holds a copy of the key.
pub(crate) const DELETION_BYTES: u64 = 280;
pub(crate) const DELETION_KEY_COPIES: u64 = 3;

/// The memory that the deletion of a key takes until it is flushed.
pub(crate) fn deletion_bytes(key_len: usize) -> u64 {
    DELETION_BYTES + DELETION_KEY_COPIES * key_len as u64
}
