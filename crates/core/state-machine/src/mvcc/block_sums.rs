//! Block sums: hash every record that a compaction has kept, without reading it again.
//!
//! The hash of a compaction is a CRC-32C over records in revision order. The CRC of two adjacent parts follows from those
//! of the parts, so it is enough to keep one per *block* of neighbouring records. When a compaction drops records of a
//! block, the others are read and summed again.
//!
//! ```text
//! records   12 13 17 18 20 │ 21 30 34 │ 35 40 41 42 …
//! blocks    first 12       │ first 21 │ first 35
//!           sum, 5 records │ 3        │
//! ```
//!
//! Invariants
//! - The blocks hold exactly the puts that a read at [`BlockSums::revision`] finds, each once, in revision order.
//!   Between two compactions these are all the records up to that revision on the disk, but for tombstones at it.
//! - They take about 40 bytes for a hundred records, and are never written: the first compaction after a start fills
//!   them, mostly with [runs](super::runs) whose sums follow later.

use super::Revision;
use super::crc::Sum;
use super::stored_record::StoredRecord;

/// The largest block. A smaller one takes more memory, a larger one more time when one of its records is dropped.
pub(crate) const BLOCK_RECORDS: u32 = 128;
/// A block with so many bytes gets no more records, and is not joined with others.
pub(crate) const BLOCK_BYTES: u64 = 64 << 10;

/// The blocks, in revision order.
#[derive(Debug)]
pub(crate) struct BlockSums {
    blocks: Vec<Block>,
    /// The last block while records are pushed.
    open: Option<(Revision, RunningSum)>,
    revision: i64,
}

#[derive(Debug)]
struct Block {
    /// Not above the first record, and above those of the block before.
    first: Revision,
    part: Part,
    records: u32,
    bytes: u32,
    /// The [bits](superseded_bit) of records that are no longer needed.
    superseded: u64,
}

/// What adjacent records contribute to a hash.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Part {
    Sum(Sum),
    /// The position of a skipped run, whose sum may not be known yet.
    Run(u32),
}

impl Default for BlockSums {
    fn default() -> Self {
        BlockSums { blocks: Vec::new(), open: None, revision: -1 }
    }
}

impl BlockSums {
    /// The compaction whose records are in the blocks; -1 when they have to be filled.
    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }

    /// The number of complete blocks.
    pub(crate) fn count(&self) -> usize {
        self.blocks.len()
    }

    /// Adds a record above all others.
    pub(crate) fn push(&mut self, record: &StoredRecord) {
        if self
            .open
            .is_some_and(|(_, sum)| sum.records >= BLOCK_RECORDS || sum.bytes >= BLOCK_BYTES)
        {
            self.end_block();
        }
        let first = record.version.revision();
        self.open.get_or_insert_with(|| (first, RunningSum::default())).1.add(record);
    }

    /// Adds a whole block above all others.
    pub(crate) fn push_block(&mut self, first: Revision, part: Part, records: u32, bytes: u32) {
        self.end_block();
        self.blocks.push(Block { first, part, records, bytes, superseded: 0 });
    }

    /// The next record begins a new block.
    pub(crate) fn end_block(&mut self) {
        if let Some((first, sum)) = self.open.take() {
            self.blocks.push(Block::new(first, &sum));
        }
    }

    /// Notes that the put of this revision, which is in a block, is no longer needed.
    pub(crate) fn supersede(&mut self, revision: Revision) {
        let blocks = self.blocks.partition_point(|block| block.first <= revision);
        if let Some(block) = blocks.checked_sub(1).and_then(|last| self.blocks.get_mut(last)) {
            block.superseded |= superseded_bit(revision);
        }
    }

    /// The first block from position `from` on that has superseded records.
    pub(crate) fn next_superseded(&self, from: usize) -> Option<usize> {
        let blocks = self.blocks.get(from..)?;
        Some(from + blocks.iter().position(|block| block.superseded != 0)?)
    }

    /// Where the records of a block begin, and how many there are.
    pub(crate) fn extent(&self, block: usize) -> (Revision, usize) {
        let block = &self.blocks[block];
        (block.first, block.records as usize)
    }

    /// Whether a record of this block may be superseded. If not, it is needed.
    pub(crate) fn may_be_superseded(&self, block: usize, revision: Revision) -> bool {
        self.blocks[block].superseded & superseded_bit(revision) != 0
    }

    pub(crate) fn part(&self, block: usize) -> Part {
        self.blocks[block].part
    }

    /// Replaces the content of a block by the records that are left of it.
    pub(crate) fn replace(&mut self, block: usize, records: &[StoredRecord]) {
        let block = &mut self.blocks[block];
        *block = Block::new(block.first, &RunningSum::of(records));
    }

    /// The parts of all blocks that begin up to main revision `until`.
    pub(crate) fn parts(&self, until: i64) -> impl Iterator<Item = Part> {
        self.blocks
            .iter()
            .take_while(move |block| block.first.main <= until)
            .map(|block| block.part)
    }

    /// Replaces the references to runs by their sums.
    pub(crate) fn resolve(&mut self, sum: impl Fn(Part) -> Sum) {
        for block in &mut self.blocks {
            block.part = Part::Sum(sum(block.part));
        }
    }

    /// The compaction at `revision` is finished. Joins blocks that have become small.
    pub(crate) fn finish(&mut self, revision: i64) {
        self.revision = revision;
        self.blocks.dedup_by(|next, block| block.join(next));
    }
}

impl Block {
    fn new(first: Revision, sum: &RunningSum) -> Self {
        Block {
            first,
            part: Part::Sum(sum.sum()),
            records: sum.records,
            bytes: u32::try_from(sum.bytes).unwrap_or(u32::MAX),
            superseded: 0,
        }
    }

    /// Adds the next block to this one, unless both together are too large, or a sum is unknown.
    fn join(&mut self, next: &Block) -> bool {
        let (Part::Sum(sum), Part::Sum(next_sum)) = (self.part, next.part) else { return false };
        let records = self.records + next.records;
        let bytes = self.bytes.saturating_add(next.bytes);
        let is_one_empty = self.records == 0 || next.records == 0;
        if !is_one_empty && (records > BLOCK_RECORDS || u64::from(bytes) > BLOCK_BYTES) {
            return false;
        }
        (self.part, self.records, self.bytes) = (Part::Sum(sum.then(next_sum)), records, bytes);
        true
    }
}

/// A bit for a record. Neighbours mostly have different ones, so few other records are taken for superseded.
fn superseded_bit(revision: Revision) -> u64 {
    1 << (revision.main.wrapping_add(revision.sub) & 63)
}

/// Sums up adjacent records.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RunningSum {
    crc: u32,
    bytes: u64,
    records: u32,
}

impl RunningSum {
    pub(crate) fn of(records: &[StoredRecord]) -> Self {
        let mut sum = RunningSum::default();
        for record in records {
            sum.add(record);
        }
        sum
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(crate) fn add(&mut self, record: &StoredRecord) {
        self.crc = record.sum.append_to(self.crc);
        self.bytes += (record.record_key().as_bytes().len() + record.len) as u64;
        self.records = self.records.saturating_add(1);
    }

    pub(crate) fn sum(&self) -> Sum {
        Sum::new(self.crc, self.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::runs::Runs;

    fn record(main: i64, len: usize) -> StoredRecord {
        let kv = vec![main.to_le_bytes()[0]; len];
        StoredRecord::new(Revision::new(main, 0), false, &kv, None)
    }

    fn crc(records: &[StoredRecord]) -> u32 {
        records.iter().fold(7, |crc, record| record.sum.append_to(crc))
    }

    #[test]
    fn blocks_stay_few_however_records_come_and_go() {
        let mut sums = BlockSums::default();
        let mut records: Vec<StoredRecord> = Vec::new();
        for round in 0..100_i64 {
            // Every round replaces most records of the round before, and one is large.
            for main in round * 1000..round * 1000 + 300 {
                let record = record(main, if main % 1000 == 7 { 1 << 20 } else { 30 });
                sums.push(&record);
                records.push(record);
            }
            sums.end_block();
            let last = round * 1000 - 1000;
            let is_gone = |record: &StoredRecord| {
                record.version.main >= last && record.version.main < last + 290
            };
            records.iter().filter(|record| is_gone(record)).for_each(|record| {
                sums.supersede(record.version.revision());
            });
            let mut next = sums.next_superseded(0);
            while let Some(block) = next {
                let (first, count) = sums.extent(block);
                let start = records.partition_point(|record| record.version.revision() < first);
                let mut left: Vec<_> = records.drain(start..start + count).collect();
                left.retain(|record| !is_gone(record));
                sums.replace(block, &left);
                records.splice(start..start, left);
                next = sums.next_superseded(block + 1);
            }
            sums.finish(round);
            let parts = sums.parts(i64::MAX).map(|part| Runs::default().sum(part));
            assert_eq!(parts.fold(7, |crc, sum| sum.append_to(crc)), crc(&records));
        }
        assert_eq!(records.len(), 99 * 10 + 300);
        assert!(sums.blocks.len() < 30, "{} blocks", sums.blocks.len());
    }
}
