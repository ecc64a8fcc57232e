//! Verifies all pages of a database file before LMDB opens it.
//!
//! LMDB trusts the file: a wrong page number makes it read out of bounds, and it overwrites a page that is wrongly listed as free. So this
//! module walks the trees first, without LMDB. No page may be used twice, or be both used and free; keys must be in order; and the page and
//! entry counts must match the stored ones. Entry checksums are verified during the walk, except for values in overflow pages, which by
//! default are verified when they are read.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use parking_lot::Mutex;
use retcd_state_machine::schema::Bucket;

use super::format::{self, FILE_DATABASE, FORMAT_KEY, Format, KEY_IDS_KEY, MAY_COMPRESS_KEY};
use super::pages::{
    BRANCH, IS_OVERFLOW, IS_TREE, LAST_PAGE_AT, LEAF, META, NO_PAGE, NODE_HEAD, OVERFLOW,
    PAGE_HEAD, TREE_BYTES, TREES_AT, Tree, u16_at, u32_at, u64_at,
};
use super::sums::{self, KeySum, Start};
use super::{Error, files};
use crate::encryption::KeyId;
use crate::progress_log::ProgressLog;

const META_PAGES: u64 = 2;
const PAGE_BYTES: std::ops::RangeInclusive<usize> = 512..=65536;
const MAGIC: u32 = 0xBEEF_C0DE;
const VERSION: u32 = 1;
/// The greatest tree depth that LMDB's cursors support.
const DEPTH_MAX: u16 = 32;

/// The flags of the free list's tree, which include the environment's: `MDB_INTEGERKEY` and `MDB_NOSUBDIR`.
const FREE_FLAGS: u16 = 8;
const NO_SUB_DIR: u16 = 0x4000;

/// The most pages past the end of the file. Trailing free pages may never be written, but no more than one transaction has allocated.
const PAGES_PAST_END_MAX: u64 = 1 << 20;

/// The largest read-ahead for consecutive pages.
const WINDOW_BYTES: usize = 256 << 10;

/// The format and the encryption keys that a reader of the file needs.
#[derive(Debug, Clone)]
pub(super) struct Needs {
    pub(super) format: Format,
    pub(super) key_ids: Vec<KeyId>,
}

/// Checks a file; no encryption key is needed. With `reads_all`, also verifies the values in overflow pages.
///
/// # Errors
/// [`Error::Damaged`]; [`Error::Foreign`], [`Error::UnknownFormat`]; I/O.
pub(super) fn check(path: &Path, reads_all: bool) -> Result<Needs, Error> {
    let run = || -> Result<Needs, Fault> {
        let file = File::open(path)?;
        let version = FileVersion::of(&file.metadata()?);
        let mut last = LAST.lock();
        if let Some((checked, needs)) = &*last
            && *checked == version
            && !reads_all
        {
            return Ok(needs.clone());
        }
        let (mut pages, meta) = Pages::open(file, version.bytes)?;
        let needs = walk_all(&mut pages, &meta, path, reads_all)?;
        *last = Some((version, needs.clone()));
        Ok(needs)
    };
    run().map_err(|fault| match fault {
        Fault::Io(source) => files::io_error("read", path, source),
        Fault::Damaged(reason) => Error::Damaged { path: path.to_path_buf(), reason },
        Fault::Other(error) => *error,
    })
}

/// The last file that was found intact: a member opens its database several times at a start.
static LAST: Mutex<Option<(FileVersion, Needs)>> = Mutex::new(None);

/// Device, inode, size and mtime: equal if it is the same file and it has not been written since.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FileVersion {
    file: (u64, u64),
    bytes: u64,
    written: (i64, i64),
}

impl FileVersion {
    fn of(metadata: &Metadata) -> Self {
        FileVersion {
            file: (metadata.dev(), metadata.ino()),
            bytes: metadata.len(),
            written: (metadata.mtime(), metadata.mtime_nsec()),
        }
    }
}

enum Fault {
    Io(io::Error),
    Damaged(String),
    Other(Box<Error>),
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        Fault::Io(error)
    }
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        Fault::Other(Box::new(error))
    }
}

fn damaged<T>(reason: impl Into<String>) -> Result<T, Fault> {
    Err(Fault::Damaged(reason.into()))
}

fn walk_all(pages: &mut Pages, meta: &Meta, path: &Path, reads_all: bool) -> Result<Needs, Fault> {
    let mut trees: Vec<(String, Tree)> = Vec::new();
    pages.walk_tree(&meta.main, Order::Bytes, &mut |name, value| match value {
        Value::Tree(tree) => {
            trees.push((String::from_utf8_lossy(name).into_owned(), tree));
            Ok(())
        }
        _ => damaged("there is an entry where only trees belong"),
    })?;

    let Some(own) = trees.iter().position(|(name, _)| name == FILE_DATABASE) else {
        let is_ours = |name: &str| Bucket::ALL.iter().any(|bucket| bucket.name() == name);
        if trees.iter().any(|(name, _)| is_ours(name)) {
            return damaged("its format is missing");
        }
        return Err(Error::Foreign { path: path.to_path_buf() }.into());
    };
    let own = trees.swap_remove(own).1;
    let (needs, sum) = read_format(pages, &own, path)?;

    let mut found = KeySum::default();
    let file = pages.file.try_clone()?;
    let page_bytes = pages.page_bytes;
    let mut large = Vec::new();
    for (bucket, tree) in &trees {
        let start = Start::of(bucket);
        pages.walk_tree(tree, Order::Bytes, &mut |key, value| {
            let start = start.with_key(key);
            found.add_key(start);
            match value {
                Value::Tree(_) => damaged("there is a tree where an entry belongs"),
                Value::Bytes(value) if sum.is_some() && start.open(value).is_none() => {
                    Err(sums::damaged(path, bucket, key).into())
                }
                Value::Pages(first, bytes) if sum.is_some() && reads_all => {
                    large.resize(bytes, 0);
                    read_value(&file, page_bytes, first, &mut large)?;
                    match start.open(&large) {
                        Some(_) => Ok(()),
                        None => Err(sums::damaged(path, bucket, key).into()),
                    }
                }
                _ => Ok(()),
            }
        })?;
    }
    if sum.is_some_and(|sum| sum != found) {
        return damaged("entries are missing, or there are too many");
    }
    pages.check_free(&meta.free)?;
    Ok(needs)
}

/// Checks the entries of [`FILE_DATABASE`]. Returns the file's format and key IDs, and its stored key sum.
fn read_format(
    pages: &mut Pages,
    tree: &Tree,
    path: &Path,
) -> Result<(Needs, Option<KeySum>), Fault> {
    let (file, page_bytes) = (pages.file.try_clone()?, pages.page_bytes);
    let mut entries = BTreeMap::new();
    pages.walk_tree(tree, Order::Bytes, &mut |key, value| {
        let value = match value {
            Value::Bytes(value) => value.to_vec(),
            Value::Pages(first, bytes) => {
                let mut value = vec![0; bytes];
                read_value(&file, page_bytes, first, &mut value)?;
                value
            }
            Value::Tree(_) => return damaged("there is a tree where an entry belongs"),
        };
        entries.insert(key.to_vec(), value);
        Ok(())
    })?;
    let name = entries.get(FORMAT_KEY);
    let is_named = |format: &Format| name.is_some_and(|name| name == format.name().as_bytes());
    let format = Format::ALL.into_iter().find(is_named);
    let has_sum = |format: &Format| format.sum_key().is_some_and(|key| entries.contains_key(key));
    if Format::ALL.into_iter().filter(has_sum).any(|other| Some(other) != format) {
        return damaged("its format is damaged");
    }
    let Some(format) = format else {
        let foreign = Error::Foreign { path: path.to_path_buf() };
        return Err(name.map_or(foreign, |name| Error::unknown_format(path, name)).into());
    };
    let key_ids =
        entries.get(KEY_IDS_KEY).and_then(|stored| sums::open(FILE_DATABASE, KEY_IDS_KEY, stored));
    let needs = Needs { format, key_ids: format::key_ids(key_ids) };
    // All other entries have a checksum, which also covers their key. Version 1 has no others, so
    // this also finds a file in which both the version and the name of the sum are damaged.
    let has_checksum = |key: &[u8]| {
        ![FORMAT_KEY, MAY_COMPRESS_KEY].contains(&key) && Some(key) != format.sum_key()
    };
    for (key, stored) in entries.iter().filter(|(key, _)| has_checksum(key)) {
        if Start::of(FILE_DATABASE).with_key(key).open(stored).is_none() {
            return Err(sums::damaged(path, FILE_DATABASE, key).into());
        }
    }
    let Some(sum_key) = format.sum_key() else { return Ok((needs, None)) };
    let Some(stored) = entries.get(sum_key) else {
        return damaged("the sum over all keys is missing");
    };
    let Some(sum) = sums::open(FILE_DATABASE, sum_key, stored).and_then(KeySum::of_bytes) else {
        return damaged("the sum over all keys is damaged");
    };
    Ok((needs, Some(sum)))
}

struct Meta {
    free: Tree,
    main: Tree,
    last_page: u64,
    transaction: u64,
}

impl Meta {
    /// `page_bytes`: the page size in the first meta page.
    fn decode(page: &[u8], page_bytes: usize) -> Result<Self, Fault> {
        let content = &page[PAGE_HEAD..];
        let tree = |at: usize| Tree::decode(&page[at..at + TREE_BYTES]);
        let (free, main) = (tree(TREES_AT), tree(TREES_AT + TREE_BYTES));
        let rest = &page[LAST_PAGE_AT..];
        let is_whole = u16_at(page, 10) == META
            && u32_at(content, 0) == MAGIC
            && u32_at(content, 4) == VERSION
            && u64_at(content, 8) == 0
            && u32_at(page, TREES_AT) as usize == page_bytes
            && free.flags & !NO_SUB_DIR == FREE_FLAGS
            && main.flags == 0;
        if !is_whole {
            return damaged("a page at its start is damaged");
        }
        Ok(Meta { free, main, last_page: u64_at(rest, 0), transaction: u64_at(rest, 8) })
    }
}

enum Value<'a> {
    Bytes(&'a [u8]),
    /// A value in overflow pages: its first page and its length.
    Pages(u64, usize),
    Tree(Tree),
}

type Visit<'a> = &'a mut dyn FnMut(&[u8], Value<'_>) -> Result<(), Fault>;

#[derive(Clone, Copy)]
enum Order {
    Bytes,
    Integers,
}

impl Order {
    fn is_ascending(self, first: &[u8], second: &[u8]) -> bool {
        match self {
            Order::Bytes => first < second,
            Order::Integers => {
                first.len() == 8 && second.len() == 8 && u64_at(first, 0) < u64_at(second, 0)
            }
        }
    }
}

struct Pages {
    file: File,
    bytes: u64,
    page_bytes: usize,
    /// Pages up to the last one that was ever used.
    count: u64,
    /// A bitmap of the pages that are accounted for.
    used: Vec<u64>,
    window: Vec<u8>,
    window_start: u64,
    /// Buffers for pages, to be used again.
    spare: Vec<Vec<u8>>,
    progress: ProgressLog,
}

impl Pages {
    fn open(file: File, bytes: u64) -> Result<(Self, Meta), Fault> {
        let mut first = vec![0; *PAGE_BYTES.start()];
        if bytes < first.len() as u64 {
            return damaged("it is cut short");
        }
        file.read_exact_at(&mut first, 0)?;
        let page_bytes = u32_at(&first, TREES_AT) as usize;
        if !PAGE_BYTES.contains(&page_bytes) || !page_bytes.is_power_of_two() {
            return damaged("its first page is damaged");
        }
        if bytes < META_PAGES * page_bytes as u64 {
            return damaged("it is cut short");
        }
        let mut second = vec![0; *PAGE_BYTES.start()];
        file.read_exact_at(&mut second, page_bytes as u64)?;
        let [first, second] = [first, second].map(|page| Meta::decode(&page, page_bytes));
        let (first, second) = (first?, second?);
        // Commits alternate between the two meta pages; even transactions use the first.
        let (even, odd) = (first.transaction, second.transaction);
        let is_fresh = (even, odd) == (0, 0);
        if !is_fresh && (even % 2 != 0 || odd % 2 != 1 || even.abs_diff(odd) != 1) {
            return damaged("a page at its start is damaged");
        }
        let meta = if second.transaction > first.transaction { second } else { first };
        let count = meta.last_page.saturating_add(1);
        if count > bytes / page_bytes as u64 + PAGES_PAST_END_MAX {
            return damaged("its last page lies far behind its end");
        }
        let words = to_usize(count.div_ceil(64));
        let pages = Pages {
            file,
            bytes,
            page_bytes,
            count,
            used: vec![0; words],
            window: Vec::new(),
            window_start: 0,
            spare: Vec::new(),
            progress: ProgressLog::new("checking the database file", count),
        };
        Ok((pages, meta))
    }

    /// Marks pages as accounted for, whether used or free. Fails if one is out of range or already marked.
    fn claim(&mut self, first: u64, count: u64) -> Result<(), Fault> {
        let end = first.checked_add(count).filter(|end| first >= META_PAGES && *end <= self.count);
        let Some(end) = end else {
            return damaged(format!("there is no page {first}"));
        };
        for page in first..end {
            let (word, bit) = (to_usize(page / 64), 1 << (page % 64));
            if self.used[word] & bit != 0 {
                return damaged(format!("page {page} is used twice"));
            }
            self.used[word] |= bit;
        }
        self.progress.add(count);
        Ok(())
    }

    /// Claims the overflow pages of a value, and returns their number. With the value, LMDB frees the
    /// pages that their head names. These are more than the value needs if it has replaced a longer
    /// value in the same transaction.
    fn claim_overflow(&mut self, first: u64, value_bytes: usize) -> Result<u64, Fault> {
        let page_bytes = self.page_bytes as u64;
        let needed = ((PAGE_HEAD + value_bytes) as u64).div_ceil(page_bytes);
        if first.saturating_add(needed) > self.bytes / page_bytes {
            return damaged(format!("page {first} lies behind its end"));
        }
        let mut head = [0; PAGE_HEAD];
        self.file.read_exact_at(&mut head, first * page_bytes)?;
        let count = u64::from(u32_at(&head, 12));
        if u64_at(&head, 0) != first || u16_at(&head, 10) != OVERFLOW || count < needed {
            return damaged(format!("the head of page {first} is damaged"));
        }
        self.claim(first, count)?;
        Ok(count)
    }

    fn read(&mut self, page: u64, out: &mut Vec<u8>) -> Result<(), Fault> {
        out.clear();
        let start = page * self.page_bytes as u64;
        let window_end = self.window_start + self.window.len() as u64;
        if start < self.window_start || start >= window_end {
            // The read-ahead grows while the pages are consecutive.
            let bytes = if start == window_end && !self.window.is_empty() {
                (self.window.len() * 4).min(WINDOW_BYTES.max(self.page_bytes))
            } else {
                self.page_bytes
            };
            let there = to_usize(self.bytes.saturating_sub(start));
            if there < self.page_bytes {
                return damaged(format!("page {page} lies behind its end"));
            }
            self.window.resize(bytes.min(there) / self.page_bytes * self.page_bytes, 0);
            self.file.read_exact_at(&mut self.window, start)?;
            self.window_start = start;
        }
        let at = to_usize(start - self.window_start);
        out.extend_from_slice(&self.window[at..at + self.page_bytes]);
        Ok(())
    }

    /// Visits all entries of a tree, and checks its depth and counts against the descriptor `tree`.
    fn walk_tree(&mut self, tree: &Tree, order: Order, visit: Visit<'_>) -> Result<(), Fault> {
        let Tree { flags, depth, root, .. } = *tree;
        let mut found = Tree { flags, depth, root, ..Tree::default() };
        if root == NO_PAGE {
            found.depth = 0;
        } else if depth == 0 || depth > DEPTH_MAX {
            return damaged("the depth of a tree is damaged");
        } else {
            self.walk(root, depth, order, (None, None), &mut found, visit)?;
        }
        if found != *tree || matches!(order, Order::Bytes) && flags != 0 {
            return damaged("a tree has other pages or entries than it should");
        }
        Ok(())
    }

    /// Walks the subtree at page `number`. `within`: the lower (inclusive) and upper (exclusive) bounds of its keys.
    fn walk(
        &mut self,
        number: u64,
        level: u16,
        order: Order,
        within: (Option<&[u8]>, Option<&[u8]>),
        found: &mut Tree,
        visit: Visit<'_>,
    ) -> Result<(), Fault> {
        self.claim(number, 1)?;
        let mut page = self.spare.pop().unwrap_or_default();
        self.read(number, &mut page)?;
        let wrong = |what: &str| damaged(format!("{what} of page {number} is damaged"));
        let kind = if level == 1 { LEAF } else { BRANCH };
        if u64_at(&page, 0) != number || u16_at(&page, 10) != kind {
            return wrong("the head");
        }
        let (lower, upper) = (usize::from(u16_at(&page, 12)), usize::from(u16_at(&page, 14)));
        if lower < PAGE_HEAD || lower % 2 != 0 || lower > upper || upper > page.len() {
            return wrong("the head");
        }
        let count = (lower - PAGE_HEAD) / 2;
        let nodes: Option<Vec<Node<'_>>> =
            (0..count).map(|position| Node::read(&page, position, upper, kind)).collect();
        let Some(nodes) = nodes.filter(|nodes| !nodes.is_empty()) else {
            return wrong("an entry");
        };
        // The first key of a branch page is unused: its child holds all keys below the second key.
        let keyed = &nodes[usize::from(kind == BRANCH)..];
        let (low, high) = within;
        let is_ordered = keyed.windows(2).all(|pair| order.is_ascending(pair[0].key, pair[1].key))
            && keyed.first().is_none_or(|node| {
                low.is_none_or(|low| low == node.key || order.is_ascending(low, node.key))
            })
            && keyed
                .last()
                .is_none_or(|node| high.is_none_or(|high| order.is_ascending(node.key, high)));
        if !is_ordered {
            return wrong("the order");
        }
        if kind == BRANCH {
            found.branches += 1;
            for (position, node) in nodes.iter().enumerate() {
                let low = if position == 0 { low } else { Some(node.key) };
                let high = nodes.get(position + 1).map(|next| next.key).or(high);
                self.walk(node.child(), level - 1, order, (low, high), found, visit)?;
            }
        } else {
            found.leaves += 1;
            found.entries += nodes.len() as u64;
            for node in &nodes {
                let value = match node.flags {
                    0 => Value::Bytes(node.value),
                    IS_OVERFLOW if node.value.len() == 8 => {
                        let first = u64_at(node.value, 0);
                        found.overflows += self.claim_overflow(first, node.value_bytes)?;
                        Value::Pages(first, node.value_bytes)
                    }
                    IS_TREE if node.value.len() == TREE_BYTES => {
                        Value::Tree(Tree::decode(node.value))
                    }
                    _ => return wrong("an entry"),
                };
                visit(node.key, value)?;
            }
        }
        drop(nodes);
        self.spare.push(page);
        Ok(())
    }

    /// Checks that no free page is in use.
    fn check_free(&mut self, tree: &Tree) -> Result<(), Fault> {
        let mut lists = Vec::new();
        let mut large = Vec::new();
        self.walk_tree(tree, Order::Integers, &mut |_, value| {
            match value {
                Value::Bytes(list) => lists.push(list.to_vec()),
                Value::Pages(first, bytes) => large.push((first, bytes)),
                Value::Tree(_) => return damaged("there is a tree among the free pages"),
            }
            Ok(())
        })?;
        for (first, bytes) in large {
            let mut list = vec![0; bytes];
            read_value(&self.file, self.page_bytes, first, &mut list)?;
            lists.push(list);
        }
        for list in lists {
            let mut numbers = list.as_chunks::<8>().0.iter().map(|number| u64_at(number, 0));
            let count = numbers.next().and_then(|count| usize::try_from(count).ok());
            let Some(count) = count.filter(|count| *count <= numbers.len()) else {
                return damaged("a list of free pages is damaged");
            };
            for page in numbers.take(count) {
                self.claim(page, 1)?;
            }
        }
        Ok(())
    }
}

/// Reads a value from its overflow pages.
fn read_value(file: &File, page_bytes: usize, first: u64, value: &mut [u8]) -> io::Result<()> {
    file.read_exact_at(value, first * page_bytes as u64 + PAGE_HEAD as u64)
}

/// An entry of a page.
struct Node<'a> {
    key: &'a [u8],
    flags: u16,
    /// The length of the value, whether inline or in overflow pages.
    value_bytes: usize,
    /// The inline value, or the number of its first overflow page.
    value: &'a [u8],
    head: [u16; 2],
}

impl<'a> Node<'a> {
    /// Returns `None` unless the node lies between `upper` and the end of the page.
    fn read(page: &'a [u8], position: usize, upper: usize, kind: u16) -> Option<Self> {
        let at = usize::from(u16_at(page, PAGE_HEAD + 2 * position));
        if at < upper {
            return None;
        }
        let node = page.get(at..)?;
        let (head, rest) = node.split_at_checked(NODE_HEAD)?;
        let (low, high, flags) = (u16_at(head, 0), u16_at(head, 2), u16_at(head, 4));
        let (key, rest) = rest.split_at_checked(usize::from(u16_at(head, 6)))?;
        let value_bytes = usize::from(low) | usize::from(high) << 16;
        let value = match (kind, flags) {
            (BRANCH, _) => &[],
            (_, IS_OVERFLOW) => rest.get(..8)?,
            _ => rest.get(..value_bytes)?,
        };
        Some(Node { key, flags, value_bytes, value, head: [low, high] })
    }

    /// The page below this entry of a branch.
    fn child(&self) -> u64 {
        let [low, high] = self.head.map(u64::from);
        low | high << 16 | u64::from(self.flags) << 32
    }
}

/// Converts an offset that is known to be within a checked file or a buffer.
fn to_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}
