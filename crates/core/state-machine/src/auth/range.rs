//! The range of keys of one permission.

use crate::mvcc::{End, KeyRange};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) start: Box<[u8]>,
    /// The first key after it; `None` for no end.
    pub(super) end: Option<Box<[u8]>>,
}

impl Range {
    /// It may hold no keys, if an early etcd has granted it. It still shapes etcd's
    /// [tree](super::empty_ranges).
    pub(super) fn of(key: &[u8], range_end: &[u8]) -> Self {
        let end = match KeyRange::new(key, range_end).end {
            End::Single => Some([key, b"\0"].concat().into()),
            End::Open => None,
            End::Before(end) => Some(end.into()),
        };
        Range { start: key.into(), end }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        &*self.start <= key && self.end.as_deref().is_none_or(|end| key < end)
    }
}
