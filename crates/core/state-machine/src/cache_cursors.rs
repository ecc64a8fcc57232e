//! Positions of the [value cache](crate::cache) in the index.

use std::ops::Bound;

/// Positions of eviction and warming in the index.
#[derive(Debug, Default)]
pub(crate) struct CacheCursors {
    pub(crate) evict: Cursor,
    pub(crate) warm: Cursor,
}

/// A position in the index; after the last key it starts again at the first.
#[derive(Debug, Default)]
pub(crate) struct Cursor {
    pub(crate) key: Vec<u8>,
    /// Whether this round has dropped or loaded any value.
    pub(crate) has_effect: bool,
}

impl Cursor {
    pub(crate) fn bound(&self) -> Bound<&[u8]> {
        if self.key.is_empty() { Bound::Unbounded } else { Bound::Excluded(&self.key) }
    }

    /// Continues after `key`, or from the first key for `None`. Returns whether to call again: not after a whole round
    /// without effect.
    pub(crate) fn advance(&mut self, key: Option<Vec<u8>>) -> bool {
        if let Some(key) = key {
            self.key = key;
            return true;
        }
        self.key.clear();
        std::mem::take(&mut self.has_effect)
    }
}
