//! Limits that keep a small value from taking much memory, stack or time.

use serde_json::Value;

/// Levels of objects and lists. `serde_json` reads no more.
pub(crate) const DEPTH_MAX: usize = 127;
/// What a compressed value may grow to.
pub(crate) const UNPACKED_BYTES_MAX: usize = 4 << 20;
/// The length of generated text.
pub(crate) const TEXT_BYTES_MAX: usize = 8 << 20;
/// The memory of one decoded object.
const TREE_BYTES_MAX: usize = 48 << 20;
/// How often the text of an object is in memory at a time: as trees, as JSON and as YAML.
const TEXT_COPIES: usize = 8;
/// The memory of a scalar with its name, and of a map without its entries, roughly.
const ENTRY_BYTES: usize = 96;
const MAP_BYTES: usize = 640;

/// Why a value is not decoded although it looks as if it could be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unreadable {
    #[error("too large to decode")]
    TooLarge,
    #[error("damaged {0}")]
    Damaged(&'static str),
}

/// The memory that a tree of values may still take.
#[derive(Debug)]
pub(crate) struct Budget(usize);

impl Budget {
    pub(crate) fn new() -> Self {
        Budget(TREE_BYTES_MAX)
    }

    pub(crate) fn take_entry(&mut self) -> Result<(), Unreadable> {
        self.take(ENTRY_BYTES)
    }

    /// For a map at this depth.
    pub(crate) fn take_map(&mut self, depth: usize) -> Result<(), Unreadable> {
        self.take(if depth > DEPTH_MAX { usize::MAX } else { MAP_BYTES })
    }

    /// For bytes that become a string. JSON takes six bytes for a control character.
    pub(crate) fn take_text(&mut self, bytes: &[u8]) -> Result<(), Unreadable> {
        let controls = bytes.iter().filter(|byte| **byte < b' ').count();
        self.take((bytes.len() + 5 * controls) * TEXT_COPIES)
    }

    pub(crate) fn parse_json(&mut self, json: &[u8]) -> Result<Value, Unreadable> {
        self.take(shape(json).tree_bytes)?;
        serde_json::from_slice(json).map_err(|_| Unreadable::Damaged("JSON"))
    }

    fn take(&mut self, bytes: usize) -> Result<(), Unreadable> {
        self.0 = self.0.checked_sub(bytes).ok_or(Unreadable::TooLarge)?;
        Ok(())
    }
}

/// Whether this is valid JSON that a recursive function can walk.
pub(crate) fn is_shallow_json(text: &str) -> bool {
    serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
        && shape(text.as_bytes()).depth <= DEPTH_MAX
}

/// Whether so many trees of this JSON stay within the budget.
pub(crate) fn fits_as_trees(json: &str, count: usize) -> bool {
    shape(json.as_bytes()).tree_bytes.saturating_mul(count) <= TREE_BYTES_MAX
}

struct Shape {
    depth: usize,
    tree_bytes: usize,
}

fn shape(json: &[u8]) -> Shape {
    let mut shape = Shape { depth: 0, tree_bytes: ENTRY_BYTES + json.len() * TEXT_COPIES };
    let (mut depth, mut is_string, mut is_escaped) = (0_usize, false, false);
    for &byte in json {
        if is_string {
            is_string = is_escaped || byte != b'"';
            is_escaped = byte == b'\\' && !is_escaped;
            continue;
        }
        match byte {
            b'"' => is_string = true,
            b',' => shape.tree_bytes += ENTRY_BYTES,
            b'{' | b'[' => {
                depth += 1;
                shape.depth = shape.depth.max(depth);
                shape.tree_bytes += if byte == b'{' { MAP_BYTES } else { 2 * ENTRY_BYTES };
            }
            b'}' | b']' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    shape
}
