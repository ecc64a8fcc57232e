//! The layout of LMDB's pages on 64-bit little-endian hosts, as in `mdb.c`.
//!
//! ```text
//! page    number: u64 | unused: u16 | flags: u16 | lower: u16 | upper: u16 | slots … free … nodes
//! run     number: u64 | unused: u16 | flags: u16 | overflow pages: u32     | value
//! leaf    value length: u32 | flags: u16 | key length: u16 | key | value, or its first page: u64
//! branch  child page: u48                | key length: u16 | key
//! tree    unused: u32 | flags: u16 | depth: u16 | branches, leaves, overflows, entries, root: u64
//! ```
//!
//! The slots end at `lower`, and have the offsets of the nodes as `u16`, in key order. The nodes
//! begin at `upper`, each at an even offset.

/// The root of an empty tree.
pub(super) const NO_PAGE: u64 = u64::MAX;

/// Flags of a page.
pub(super) const BRANCH: u16 = 1;
pub(super) const LEAF: u16 = 2;
pub(super) const OVERFLOW: u16 = 4;
pub(super) const META: u16 = 8;
/// Flags of an entry: its value is in overflow pages, or is a tree.
pub(super) const IS_OVERFLOW: u16 = 1;
pub(super) const IS_TREE: u16 = 2;

pub(super) const PAGE_HEAD: usize = 16;
pub(super) const SLOT_BYTES: usize = 2;
pub(super) const NODE_HEAD: usize = 8;
pub(super) const TREE_BYTES: usize = 48;
/// The offset of the two tree descriptors in a meta page: the free list, then the main tree.
pub(super) const TREES_AT: usize = PAGE_HEAD + 24;
/// The offset of the number of the last page in a meta page. The transaction ID follows.
pub(super) const LAST_PAGE_AT: usize = TREES_AT + 2 * TREE_BYTES;

/// The descriptor of a tree.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Tree {
    pub(super) flags: u16,
    pub(super) depth: u16,
    pub(super) branches: u64,
    pub(super) leaves: u64,
    /// The number of overflow pages.
    pub(super) overflows: u64,
    pub(super) entries: u64,
    pub(super) root: u64,
}

impl Tree {
    pub(super) fn decode(bytes: &[u8]) -> Self {
        Tree {
            flags: u16_at(bytes, 4),
            depth: u16_at(bytes, 6),
            branches: u64_at(bytes, 8),
            leaves: u64_at(bytes, 16),
            overflows: u64_at(bytes, 24),
            entries: u64_at(bytes, 32),
            root: u64_at(bytes, 40),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let small = [0, 0, self.flags, self.depth].map(u16::to_le_bytes);
        let large = [self.branches, self.leaves, self.overflows, self.entries, self.root];
        [small.as_flattened(), large.map(u64::to_le_bytes).as_flattened()].concat()
    }
}

pub(super) fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(*bytes[at..].first_chunk().expect("checked before"))
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("checked before"))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("checked before"))
}
