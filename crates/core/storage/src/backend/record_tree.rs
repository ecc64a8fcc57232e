//! [`RecordTree`]: builds the tree of bucket `key` in a new file, bottom up and without LMDB.
//!
//! For each appended record LMDB searches the tree, which takes longer than all other work on a
//! small record. Here the [pages](super::pages) are filled in order and written once, after the
//! last page that LMDB knows. Memory holds one page per level, and a write buffer.
//!
//! [`attach`](RecordTree::attach) then overwrites two places: the bucket's descriptor in the main
//! tree, and the number of the last page in the newest meta page. LMDB reads both at the start of
//! each transaction. This is not atomic, and need not be: a new file is not used before it is
//! complete and synced. No transaction may run between `begin` and the end of `attach`.

use std::io;
use std::os::unix::fs::FileExt;

use heed::MdbError;
use retcd_state_machine::schema::Bucket;

use super::env::Env;
use super::pages::{
    BRANCH, IS_OVERFLOW, LAST_PAGE_AT, LEAF, NO_PAGE, NODE_HEAD, OVERFLOW, PAGE_HEAD, SLOT_BYTES,
    TREE_BYTES, TREES_AT, Tree, u16_at, u64_at,
};
use super::sums::{self, Content, KeySum, Start};
use super::write::Writer;
use crate::encryption::Sealer;
use crate::sys;

/// The length of a tombstone's key.
const KEY_BYTES_MAX: usize = 18;
/// The size of a write. The buffer stays in the CPU's cache.
const BUFFER_BYTES: u64 = 256 << 10;
/// The disk writes so many bytes at a time, while the next ones are prepared.
const WRITEBACK_BYTES: u64 = 4 << 20;

#[derive(Debug)]
pub(super) struct RecordTree {
    pages: Pages,
    last_key: Option<Position>,
    sum: KeySum,
    bucket_start: Start,
    sealer: Option<Sealer>,
    /// An encrypted value with its checksum.
    sealed: Vec<u8>,
}

impl RecordTree {
    /// `env`: a new file without records, which no other thread uses.
    pub(super) fn begin(env: &Env) -> heed::Result<Self> {
        let page_bytes = env.inner.unnamed_database_stat().page_size as usize;
        let start = env.used_bytes() as u64;
        let size_max = env.inner.info().map_size as u64;
        let output = Output {
            page_bytes,
            size_max,
            buffer: Vec::new(),
            len: 0,
            start,
            writeback_end: start,
        };
        let leaf = Page::new(page_bytes);
        Ok(RecordTree {
            pages: Pages { output, tree: Tree::default(), leaf, orphans: Vec::new() },
            last_key: None,
            sum: KeySum::default(),
            bucket_start: Start::of(Bucket::Key.name()),
            sealer: Writer::begin(env)?.new_sealer(),
            sealed: Vec::new(),
        })
    }

    /// Whether a record key is above all that were appended.
    pub(super) fn can_append(&self, key: &[u8]) -> bool {
        Some(position(key)) > self.last_key
    }

    /// Appends a record, for which [`can_append`](Self::can_append) must hold.
    pub(super) fn append(&mut self, env: &Env, key: &[u8], value: Content<'_>) -> heed::Result<()> {
        debug_assert!(self.can_append(key) && key.len() <= KEY_BYTES_MAX);
        self.last_key = Some(position(key));
        let start = self.bucket_start.with_key(key);
        self.sum.add_key(start);
        let (body, sum) = if let Some(sealer) = &mut self.sealer {
            self.sealed.clear();
            sums::seal(Bucket::Key.name(), key, value, Some(sealer), &mut self.sealed);
            let (body, sum) = self.sealed.split_last_chunk().expect("it ends with its checksum");
            (body, *sum)
        } else {
            (value.bytes(), start.sum_of(value))
        };
        self.pages.add_record(env, key, body, sum)
    }

    /// Writes the remaining pages, and makes them the file's bucket `key`.
    pub(super) fn attach(mut self, env: &Env) -> heed::Result<()> {
        if self.pages.tree.entries == 0 {
            return Ok(());
        }
        self.pages.finish(env)?;
        let Pages { output, tree, .. } = self.pages;
        let (file, page_bytes) = (env.reserve.file(), output.page_bytes as u64);
        let meta_at = env.inner.info().last_txn_id as u64 % 2 * page_bytes;
        let mut page = vec![0; output.page_bytes];
        file.read_exact_at(&mut page, meta_at)?;
        let main_at = Tree::decode(&page[TREES_AT + TREE_BYTES..]).root * page_bytes;
        file.read_exact_at(&mut page, main_at)?;
        let descriptor_at = find_empty_bucket(&page).ok_or(MdbError::Corrupted)?;
        file.write_all_at(&tree.encode(), main_at + descriptor_at as u64)?;
        let last_page = output.start / page_bytes - 1;
        file.write_all_at(&last_page.to_le_bytes(), meta_at + LAST_PAGE_AT as u64)?;

        let mut writer = Writer::begin(env)?;
        writer.add_to_key_sum(self.sum);
        writer.commit()
    }
}

/// The pages of a tree that is not complete.
#[derive(Debug)]
struct Pages {
    output: Output,
    tree: Tree,
    leaf: Page,
    /// For each level from the leaves up, the first keys and numbers of the pages without a parent.
    orphans: Vec<Vec<(Vec<u8>, u64)>>,
}

impl Pages {
    fn add_record(
        &mut self,
        env: &Env,
        key: &[u8],
        body: &[u8],
        sum: [u8; sums::BYTES],
    ) -> heed::Result<()> {
        let value_bytes = body.len() + sum.len();
        let len = u32::try_from(value_bytes).map_err(|_| MdbError::BadValSize)?;
        let fill = |value: &mut [u8]| {
            value[..body.len()].copy_from_slice(body);
            value[body.len()..value_bytes].copy_from_slice(&sum);
        };
        // As in LMDB, any two nodes fit in a page.
        let node_bytes_max = (self.output.page_bytes - PAGE_HEAD) / 2 - SLOT_BYTES;
        let is_inline = NODE_HEAD + key.len() + value_bytes <= node_bytes_max;
        let inline_bytes = if is_inline { value_bytes } else { size_of::<u64>() };
        if !self.leaf.has_space_for(key.len() + inline_bytes) {
            self.end_leaf(env)?;
        }
        if self.leaf.is_empty() {
            // A leaf precedes its overflow pages, so that a scan reads the file forward.
            self.leaf.number = self.output.allocate(env, 1)?;
            self.tree.leaves += 1;
            self.add_orphan(env, 0, key.to_vec(), self.leaf.number)?;
        }
        self.tree.entries += 1;
        if is_inline {
            fill(self.leaf.push(len.into(), key, value_bytes));
            return Ok(());
        }
        let count = (PAGE_HEAD + value_bytes).div_ceil(self.output.page_bytes);
        let first = self.output.allocate(env, count)?;
        let run = self.output.buffered(first).expect("just allocated");
        let count = u32::try_from(count).expect("fewer pages than bytes");
        put_head(run, first, OVERFLOW, count);
        fill(&mut run[PAGE_HEAD..]);
        run[PAGE_HEAD + value_bytes..].fill(0);
        self.tree.overflows += u64::from(count);
        let head = u64::from(IS_OVERFLOW) << 32 | u64::from(len);
        self.leaf.push(head, key, inline_bytes).copy_from_slice(&first.to_le_bytes());
        Ok(())
    }

    /// Writes the last leaf and the remaining branches. There is at least one record.
    fn finish(&mut self, env: &Env) -> heed::Result<()> {
        self.end_leaf(env)?;
        let mut level = 0;
        while level + 1 < self.orphans.len() || self.orphans[level].len() > 1 {
            let count = self.orphans[level].len();
            if count > self.children_max() {
                self.add_branch(env, level, count - 2)?;
            }
            self.add_branch(env, level, self.orphans[level].len())?;
            level += 1;
        }
        self.tree.root = self.orphans[level][0].1;
        self.tree.depth = u16::try_from(level + 1).expect("each level has fewer pages");
        Ok(self.output.flush(env)?)
    }

    fn end_leaf(&mut self, env: &Env) -> io::Result<()> {
        let number = self.leaf.number;
        self.output.put(env, number, self.leaf.finish(LEAF))?;
        self.leaf.clear();
        Ok(())
    }

    fn children_max(&self) -> usize {
        (self.output.page_bytes - PAGE_HEAD) / (SLOT_BYTES + NODE_HEAD + KEY_BYTES_MAX)
    }

    fn add_orphan(&mut self, env: &Env, level: usize, key: Vec<u8>, page: u64) -> heed::Result<()> {
        if level == self.orphans.len() {
            self.orphans.push(Vec::new());
        }
        self.orphans[level].push((key, page));
        // Two remain, since LMDB requires two children also of the last branch.
        if self.orphans[level].len() == self.children_max() + 2 {
            self.add_branch(env, level, self.children_max())?;
        }
        Ok(())
    }

    /// Writes the parent of the first `count` orphans of a level.
    fn add_branch(&mut self, env: &Env, level: usize, count: usize) -> heed::Result<()> {
        assert!(count >= 2, "a branch has two children");
        let mut children: Vec<_> = self.orphans[level].drain(..count).collect();
        // The first key of a branch is stored only in its ancestors.
        let first_key = std::mem::take(&mut children[0].0);
        let mut branch = Page::new(self.output.page_bytes);
        for (key, child) in &children {
            branch.push(*child, key, 0);
        }
        let number = self.output.allocate(env, 1)?;
        branch.number = number;
        self.output.put(env, number, branch.finish(BRANCH))?;
        self.tree.branches += 1;
        self.add_orphan(env, level + 1, first_key, number)
    }
}

/// Orders record keys as their bytes do, without a call of `memcmp`.
type Position = (u128, u8, usize);

fn position(key: &[u8]) -> Position {
    let (first, rest) = key.split_first_chunk().expect("the loader has checked the key");
    (u128::from_be_bytes(*first), rest[0], rest.len())
}

/// The offset of the descriptor of bucket `key` in the main tree's only page, if the bucket is
/// empty.
fn find_empty_bucket(page: &[u8]) -> Option<usize> {
    let name = Bucket::Key.name().as_bytes();
    let slots = page.get(PAGE_HEAD..u16_at(page, 12).into()).filter(|_| u16_at(page, 10) == LEAF);
    slots?.as_chunks().0.iter().find_map(|slot| {
        let at = usize::from(u16::from_le_bytes(*slot));
        let node = page.get(at..at + NODE_HEAD + name.len() + TREE_BYTES)?;
        let descriptor = node[NODE_HEAD..].strip_prefix(name)?;
        let is_found =
            usize::from(u16_at(node, 6)) == name.len() && u64_at(descriptor, 40) == NO_PAGE;
        is_found.then_some(at + NODE_HEAD + name.len())
    })
}

/// `extent`: the number of overflow pages, or `lower` and `upper`.
fn put_head(page: &mut [u8], number: u64, flags: u16, extent: u32) {
    page[..8].copy_from_slice(&number.to_le_bytes());
    page[8..10].fill(0);
    page[10..12].copy_from_slice(&flags.to_le_bytes());
    page[12..PAGE_HEAD].copy_from_slice(&extent.to_le_bytes());
}

/// A leaf or branch that is being filled.
#[derive(Debug)]
struct Page {
    number: u64,
    bytes: Vec<u8>,
    lower: usize,
    upper: usize,
}

impl Page {
    fn new(page_bytes: usize) -> Self {
        Page { number: NO_PAGE, bytes: vec![0; page_bytes], lower: PAGE_HEAD, upper: page_bytes }
    }

    fn is_empty(&self) -> bool {
        self.lower == PAGE_HEAD
    }

    /// `bytes`: of key and value.
    fn has_space_for(&self, bytes: usize) -> bool {
        SLOT_BYTES + (NODE_HEAD + bytes).next_multiple_of(2) <= self.upper - self.lower
    }

    /// Adds a node, and returns the place of its value. `head`: its first six bytes.
    #[inline]
    fn push(&mut self, head: u64, key: &[u8], value_bytes: usize) -> &mut [u8] {
        assert!(self.has_space_for(key.len() + value_bytes), "the node fits");
        // The node may end with a byte of padding.
        self.bytes[self.upper - 1] = 0;
        self.upper -= (NODE_HEAD + key.len() + value_bytes).next_multiple_of(2);
        self.bytes[self.lower..][..SLOT_BYTES].copy_from_slice(&offset(self.upper).to_le_bytes());
        self.lower += SLOT_BYTES;
        let node = &mut self.bytes[self.upper..];
        node[..NODE_HEAD].copy_from_slice(&((key.len() as u64) << 48 | head).to_le_bytes());
        node[NODE_HEAD..][..key.len()].copy_from_slice(key);
        &mut node[NODE_HEAD + key.len()..][..value_bytes]
    }

    fn finish(&mut self, flags: u16) -> &[u8] {
        let extent = u32::from(offset(self.upper)) << 16 | u32::from(offset(self.lower));
        self.bytes[self.lower..self.upper].fill(0);
        put_head(&mut self.bytes, self.number, flags, extent);
        &self.bytes
    }

    fn clear(&mut self) {
        (self.lower, self.upper) = (PAGE_HEAD, self.bytes.len());
    }
}

fn offset(at: usize) -> u16 {
    u16::try_from(at).expect("LMDB's pages have at most 32 KiB")
}

/// The end of the file, with a write buffer.
#[derive(Debug)]
struct Output {
    page_bytes: usize,
    /// The size of the memory map.
    size_max: u64,
    /// Its first `len` bytes are whole pages, which belong at offset `start`.
    buffer: Vec<u8>,
    len: usize,
    start: u64,
    /// Writeback has been started up to this offset.
    writeback_end: u64,
}

impl Output {
    /// Appends pages to the buffer, and returns the number of the first. The caller overwrites
    /// them.
    fn allocate(&mut self, env: &Env, count: usize) -> heed::Result<u64> {
        // Aligned writes let the kernel use large folios.
        if self.start % BUFFER_BYTES + self.len as u64 >= BUFFER_BYTES {
            self.flush(env)?;
        }
        let (at, bytes) = (self.start + self.len as u64, count * self.page_bytes);
        if at + bytes as u64 >= self.size_max {
            return Err(MdbError::MapFull.into());
        }
        self.len += bytes;
        if self.buffer.len() < self.len {
            self.buffer.resize(self.len, 0);
        }
        Ok(at / self.page_bytes as u64)
    }

    /// The buffer from an allocated page on; `None` if the page has been written.
    fn buffered(&mut self, number: u64) -> Option<&mut [u8]> {
        let at = (number * self.page_bytes as u64).checked_sub(self.start)?;
        self.buffer.get_mut(usize::try_from(at).ok()?..self.len)
    }

    /// Sets the content of an allocated page.
    fn put(&mut self, env: &Env, number: u64, page: &[u8]) -> io::Result<()> {
        let Some(buffered) = self.buffered(number) else {
            return env.reserve.file().write_all_at(page, number * self.page_bytes as u64);
        };
        buffered[..page.len()].copy_from_slice(page);
        Ok(())
    }

    fn flush(&mut self, env: &Env) -> io::Result<()> {
        let file = env.reserve.file();
        file.write_all_at(&self.buffer[..self.len], self.start)?;
        self.start += std::mem::take(&mut self.len) as u64;
        let end = self.start - self.start % WRITEBACK_BYTES;
        if end > self.writeback_end {
            sys::start_writeback(file, self.writeback_end, end - self.writeback_end);
            self.writeback_end = end;
        }
        Ok(())
    }
}
