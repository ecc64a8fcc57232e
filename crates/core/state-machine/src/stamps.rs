//! Stamps: when and by whom each revision was written.
//!
//! Both are chosen before the proposal and travel in the header of the entry. They are stored in bucket `meta`, in a block for each 128
//! revisions, and take three or four bytes for each:
//!
//! ```text
//! block    number of authors, authors, stamps
//! author   kind, length of the name, name
//! stamp    position in the block (+128 if a count follows), [count], milliseconds since the stamp before, position of the author
//! ```
//!
//! The count is that of the revision's records. Compaction lowers it, and the stamp goes with the last one. No response and no hash
//! depends on stamps, so members of etcd need not have them.

use std::collections::VecDeque;
use std::sync::Arc;

use prost::encoding::{decode_varint, encode_varint};
use retcd_api::etcdserverpb::RequestHeader;
use retcd_api::retcdpb::{self, stamp::Kind};

use crate::backend::{Backend, Batch, Change, Failure};
use crate::mvcc::RecordKey;
use crate::schema::{Bucket, meta};

const BLOCK_REVISIONS: i64 = 128;
const HAS_COUNT: u8 = 128;
const NAME_BYTES_MAX: usize = 256;
/// Names that are remembered, so that most writes allocate none.
const RECENT_NAMES: usize = 64;

/// Who makes a call: the authenticated user, else the name in the certificate, else the address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Author<'a> {
    pub kind: Kind,
    pub name: &'a [u8],
}

impl<'a> Author<'a> {
    pub const UNKNOWN: Self = Author { kind: Kind::Unknown, name: b"" };
    pub const LEASE_EXPIRY: Self = Author { kind: Kind::LeaseExpiry, name: b"" };

    pub(crate) fn of(header: &'a RequestHeader) -> Self {
        match header.author.split_first() {
            Some((kind, name)) => Author { kind: kind_of(*kind), name },
            None if header.username.is_empty() => Author::UNKNOWN,
            None => Author { kind: Kind::User, name: header.username.as_bytes() },
        }
    }
}

fn kind_of(number: u8) -> Kind {
    Kind::try_from(i32::from(number)).unwrap_or_default()
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stamp {
    revision: i64,
    time_ms: i64,
    records: u64,
    kind: Kind,
    name: Arc<[u8]>,
}

impl From<&Stamp> for retcdpb::Stamp {
    fn from(stamp: &Stamp) -> Self {
        let Stamp { revision, time_ms, kind, .. } = *stamp;
        let name = String::from_utf8_lossy(&stamp.name).into_owned();
        retcdpb::Stamp { revision, time_ms, kind: kind.into(), name }
    }
}

/// The stamps that are not on disk yet.
#[derive(Debug)]
pub(crate) struct Unflushed {
    stamps: VecDeque<Stamp>,
    /// By a hash of the name.
    names: [Arc<[u8]>; RECENT_NAMES],
}

impl Default for Unflushed {
    fn default() -> Self {
        Unflushed { stamps: VecDeque::new(), names: std::array::from_fn(|_| Arc::default()) }
    }
}

impl Unflushed {
    /// A request with this header has made a revision of so many records.
    pub(crate) fn push(&mut self, revision: i64, records: u64, header: &RequestHeader) {
        let (Author { kind, name }, time_ms) = (Author::of(header), header.time_ms);
        if kind == Kind::Unknown && time_ms == 0 {
            return;
        }
        let name = &name[..name.len().min(NAME_BYTES_MAX)];
        let hash =
            name.iter().fold(0_usize, |hash, byte| hash.wrapping_mul(31) ^ usize::from(*byte));
        let recent = &mut self.names[hash % RECENT_NAMES];
        if **recent != *name {
            *recent = name.into();
        }
        self.stamps.push_back(Stamp { revision, time_ms, records, kind, name: recent.clone() });
    }

    pub(crate) fn get(&self, revision: i64) -> Option<&Stamp> {
        self.after(revision - 1).next().filter(|stamp| stamp.revision == revision)
    }

    pub(crate) fn after(&self, revision: i64) -> impl Iterator<Item = &Stamp> {
        self.stamps.range(self.stamps.partition_point(|stamp| stamp.revision <= revision)..)
    }

    /// Drops at most `count` of those up to a revision. Returns whether to call again.
    pub(crate) fn drop_flushed(&mut self, revision: i64, count: usize) -> bool {
        let flushed = self.stamps.partition_point(|stamp| stamp.revision <= revision);
        self.stamps.drain(..flushed.min(count));
        flushed > count
    }
}

impl Stamp {
    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }
}

/// The stamps that the database has of these revisions, which are ascending.
pub(crate) fn read(backend: &dyn Backend, revisions: &[i64]) -> Result<Vec<Stamp>, Failure> {
    let mut stamps = Vec::new();
    for wanted in revisions.chunk_by(|one, next| block_of(*one) == block_of(*next)) {
        let block = read_block(backend, block_of(wanted[0]))?.into_iter();
        stamps.extend(block.filter(|stamp| wanted.binary_search(&stamp.revision).is_ok()));
    }
    Ok(stamps)
}

/// The changes that add these stamps, which are newer than all in the database.
pub(crate) fn add(backend: &dyn Backend, stamps: &[Stamp]) -> Result<Vec<Change>, Failure> {
    let mut changes = Vec::new();
    for new in stamps.chunk_by(|one, next| block_of(one.revision) == block_of(next.revision)) {
        let block = block_of(new[0].revision);
        let older = if changes.is_empty() { read_block(backend, block)? } else { Vec::new() };
        let older = older.iter().filter(|stamp| stamp.revision < new[0].revision);
        changes.push(change(block, older.chain(new)));
    }
    Ok(changes)
}

/// Gives a batch the changes for the records that it drops, in the place of any that it has.
pub(crate) fn follow_compaction(backend: &dyn Backend, batch: &mut Batch) -> Result<(), Failure> {
    batch.changes.retain(|change| !change.key.starts_with(meta::STAMPS));
    let revisions = batch.dropped.iter().filter_map(|key| RecordKey::decode(key.as_bytes()));
    let mut dropped: Vec<i64> = revisions.map(|(revision, _)| revision.main).collect();
    dropped.sort_unstable();
    for dropped in dropped.chunk_by(|one, next| block_of(*one) == block_of(*next)) {
        let block = block_of(dropped[0]);
        let mut stamps = read_block(backend, block)?;
        for revision in dropped {
            if let Ok(at) = stamps.binary_search_by_key(revision, Stamp::revision) {
                stamps[at].records = stamps[at].records.saturating_sub(1);
            }
        }
        if !stamps.is_empty() {
            batch.changes.push(change(block, stamps.iter().filter(|stamp| stamp.records > 0)));
        }
    }
    Ok(())
}

fn block_of(revision: i64) -> i64 {
    revision / BLOCK_REVISIONS
}

fn key(block: i64) -> Vec<u8> {
    [meta::STAMPS, &block.to_be_bytes()].concat()
}

/// One that cannot be decoded counts as empty: it must not stop a member.
fn read_block(backend: &dyn Backend, block: i64) -> Result<Vec<Stamp>, Failure> {
    let stored = backend.get(Bucket::Meta, &key(block))?;
    Ok(stored.and_then(|stored| decode(block, &stored)).unwrap_or_default())
}

/// Replaces a block by these stamps, or deletes it if there are none.
fn change<'a>(block: i64, stamps: impl Iterator<Item = &'a Stamp>) -> Change {
    let (mut authors, mut encoded, mut time_ms) = (Vec::<(Kind, &[u8])>::new(), Vec::new(), 0);
    for stamp in stamps {
        let position = stamp.revision.to_le_bytes()[0] & !HAS_COUNT;
        if stamp.records == 1 {
            encoded.push(position);
        } else {
            encoded.push(position | HAS_COUNT);
            encode_varint(stamp.records, &mut encoded);
        }
        // The clocks of members differ, so it may be negative.
        let step = stamp.time_ms.wrapping_sub(std::mem::replace(&mut time_ms, stamp.time_ms));
        encode_varint((step << 1 ^ step >> 63).cast_unsigned(), &mut encoded);
        let author = (stamp.kind, &*stamp.name);
        let known = authors.iter().rposition(|other| *other == author);
        encode_varint(known.unwrap_or(authors.len()) as u64, &mut encoded);
        authors.extend(known.is_none().then_some(author));
    }
    let mut value = Vec::new();
    encode_varint(authors.len() as u64, &mut value);
    for (kind, name) in &authors {
        value.push(*kind as u8);
        encode_varint(name.len() as u64, &mut value);
        value.extend_from_slice(name);
    }
    value.append(&mut encoded);
    Change { bucket: Bucket::Meta, key: key(block), value: (!authors.is_empty()).then_some(value) }
}

fn decode(block: i64, mut bytes: &[u8]) -> Option<Vec<Stamp>> {
    let number = |bytes: &mut &[u8]| decode_varint(bytes).ok();
    let size = |bytes: &mut &[u8]| usize::try_from(number(bytes)?).ok();
    let mut authors: Vec<(Kind, Arc<[u8]>)> = Vec::new();
    for _ in 0..number(&mut bytes)? {
        let (kind, len) = (kind_of(*bytes.split_off_first()?), size(&mut bytes)?);
        authors.push((kind, bytes.split_off(..len)?.into()));
    }
    let (mut stamps, mut time_ms) = (Vec::new(), 0_i64);
    while let Some(first) = bytes.split_off_first() {
        let revision = block * BLOCK_REVISIONS + i64::from(first & !HAS_COUNT);
        let records = if first & HAS_COUNT == 0 { 1 } else { number(&mut bytes)? };
        let step = number(&mut bytes)?;
        time_ms = time_ms.wrapping_add((step >> 1).cast_signed() ^ -(step & 1).cast_signed());
        let (kind, name) = authors.get(size(&mut bytes)?)?.clone();
        stamps.push(Stamp { revision, time_ms, records, kind, name });
    }
    Some(stamps)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn stamp(revision: i64, time_ms: i64, records: u64, name: &str) -> Stamp {
        Stamp { revision, time_ms, records, kind: Kind::Address, name: name.as_bytes().into() }
    }

    proptest! {
        #[test]
        fn a_block_is_read_back(
            parts in prop::collection::btree_map(256..384_i64, (any::<i64>(), 1..300_u64, "[ab]{0,3}"), 1..128),
        ) {
            let stamps: Vec<_> = parts.iter().map(|(at, (time, records, name))| stamp(*at, *time, *records, name)).collect();
            let value = change(2, stamps.iter()).value.unwrap();
            prop_assert_eq!(decode(2, &value), Some(stamps));
            prop_assert_eq!(decode(2, &value[..value.len() - 1]), None);
        }
    }

    #[test]
    fn a_revision_takes_a_few_bytes() {
        let names = ["10.0.0.1", "10.0.0.2", "10.0.0.3"].into_iter().cycle();
        let stamps: Vec<_> =
            (0..128).zip(names).map(|(at, name)| stamp(at, (1 << 41) + at * 20, 1, name)).collect();
        assert!(change(0, stamps.iter()).value.unwrap().len() < 128 * 7 / 2);
    }
}
