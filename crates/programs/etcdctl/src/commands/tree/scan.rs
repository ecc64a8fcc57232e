//! The rows of the tree, from keys in ascending order.
//!
//! The keys under a name are adjacent, so only the names on the path to the last key are open.
//! A row precedes its keys but shows their total, so rows wait in a window of bounded size. When
//! the window is full, the scan only completes the totals of its rows. The next scan starts after
//! the last key of the window.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::Layout;

/// The last level has all the rest of a key. Indentation makes the output quadratic in the depth.
pub(super) const LEVELS_MAX: usize = 128;

/// Orders the names under a prefix: by bytes, and then the earlier position is greater.
pub(super) type Rank = (u64, Reverse<usize>);

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Total {
    pub(super) keys: u64,
    pub(super) bytes: u64,
}

impl Total {
    pub(super) fn add(&mut self, other: Total) {
        self.keys += other.keys;
        self.bytes += other.bytes;
    }
}

/// A part of keys. The rows under it follow it.
#[derive(Debug, Default)]
pub(super) struct Row {
    /// 0 for the prefix of the whole tree.
    pub(super) level: usize,
    pub(super) name: Box<[u8]>,
    pub(super) total: Total,
    pub(super) children: usize,
    /// The lowest rank of a child that is shown, if there are more children than the limit.
    pub(super) rank_min: Rank,
}

pub(super) struct Scan<'a> {
    layout: Layout<'a>,
    rows: Vec<Row>,
    bytes: usize,
    bytes_max: usize,
    last_key: Vec<u8>,
    /// The parts of the last key, starting with the prefix.
    path: Vec<Part>,
    /// The scan of the next window, once this one is full.
    next: Option<Box<Scan<'a>>>,
    has_unsplit_keys: bool,
}

#[derive(Default)]
struct Part {
    /// Its end in the key.
    end: usize,
    /// Its position, if it is in this window.
    row: Option<usize>,
    total: Total,
    children: usize,
    largest: BinaryHeap<Reverse<Rank>>,
}

impl<'a> Scan<'a> {
    pub(super) fn new(prefix: &[u8], layout: Layout<'a>, bytes_max: usize) -> Self {
        Scan {
            layout,
            rows: vec![Row { name: prefix.into(), ..Row::default() }],
            bytes: 0,
            bytes_max,
            last_key: Vec::new(),
            path: vec![Part { end: prefix.len(), row: Some(0), ..Part::default() }],
            next: None,
            has_unsplit_keys: false,
        }
    }

    /// Adds the next key, which starts with the prefix.
    pub(super) fn add(&mut self, key: &[u8], bytes: u64) {
        if self.bytes > self.bytes_max && self.next.is_none() {
            self.next = Some(Box::new(self.continuation()));
        }
        let (mut level, mut start) = (0, self.path[0].end);
        while level < self.layout.depth && start < key.len() {
            level += 1;
            let end = self.part_end(key, start, level);
            let name = &key[start..end];
            if self.path.get(level).is_none_or(|part| self.last_key[start..part.end] != *name) {
                self.close_from(level);
                self.open(name, end);
            }
            start = end;
        }
        self.close_from(level + 1);
        self.path[level].total.add(Total { keys: 1, bytes });
        key.clone_into(&mut self.last_key);
    }

    /// Whether further keys cannot change the rows.
    pub(super) fn is_complete(&self) -> bool {
        self.next.is_some() && self.path.iter().all(|part| part.row.is_none())
    }

    pub(super) fn has_unsplit_keys(&self) -> bool {
        self.has_unsplit_keys
    }

    pub(super) fn last_key(&self) -> &[u8] {
        &self.last_key
    }

    /// The rows, and the next scan if there is one. That needs the keys after its last key.
    pub(super) fn finish(mut self) -> (Vec<Row>, Option<Self>) {
        self.close_from(0);
        (self.rows, self.next.map(|next| *next))
    }

    fn continuation(&self) -> Self {
        Scan {
            rows: Vec::new(),
            bytes: 0,
            last_key: self.last_key.clone(),
            path: self.path.iter().map(|part| Part { end: part.end, ..Part::default() }).collect(),
            next: None,
            ..*self
        }
    }

    fn part_end(&mut self, key: &[u8], start: usize, level: usize) -> usize {
        let Layout { separator, joins_leading_separator, depth, .. } = self.layout;
        let is_joined =
            level == 1 && joins_leading_separator && key[start..].starts_with(separator);
        let from = if is_joined { start + separator.len() } else { start };
        let found = memchr::memmem::find(&key[from..], separator);
        let end = found.map_or(key.len(), |at| from + at + separator.len());
        if level == LEVELS_MAX && level < depth {
            self.has_unsplit_keys |= end < key.len();
            return key.len();
        }
        end
    }

    fn open(&mut self, name: &[u8], end: usize) {
        let row = self.next.is_none().then_some(self.rows.len());
        if row.is_some() {
            self.bytes += size_of::<Row>() + name.len();
            self.rows.push(Row { level: self.path.len(), name: name.into(), ..Row::default() });
        }
        self.path.push(Part { end, row, ..Part::default() });
    }

    fn close_from(&mut self, level: usize) {
        while self.path.len() > level
            && let Some(part) = self.path.pop()
        {
            if let Some(row) = part.row.map(|at| &mut self.rows[at]) {
                (row.total, row.children) = (part.total, part.children);
                row.rank_min = part.largest.peek().map_or_default(|lowest| lowest.0);
            }
            let Some(parent) = self.path.last_mut() else { return };
            parent.total.add(part.total);
            parent.children += 1;
            if self.layout.limit != usize::MAX {
                parent.largest.push(Reverse((part.total.bytes, Reverse(parent.children))));
                if parent.largest.len() > self.layout.limit {
                    parent.largest.pop();
                }
            }
        }
    }
}
