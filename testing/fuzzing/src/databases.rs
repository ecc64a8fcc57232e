//! Databases: record streams with their compressed values and stored state, and LMDB files.

use std::error::Error;
use std::ops::ControlFlow;
use std::sync::{Arc, LazyLock};

use prost::Message as _;
use retcd_api::mvccpb;
use retcd_conversion::RecordReceiver;
use retcd_state_machine::backend::{Backend, Batch, Item, MemoryBackend};
use retcd_state_machine::mvcc::{RecordKey, Revision};
use retcd_state_machine::schema::Bucket;
use retcd_state_machine::{Config, StateMachine};
use retcd_storage::backend::stream::Encoder;
use retcd_storage::backend::{LmdbBackend, Loader, Options};

use crate::{members, scratch_file};

type Fallible<T> = Result<T, Box<dyn Error>>;
type Entries = Vec<(Bucket, Vec<u8>, Vec<u8>)>;

/// A record stream, which is loaded, read and opened as a state. Its checksums are corrected first.
/// The first byte is the size of the pieces in which it arrives.
pub(crate) fn stream(input: &[u8]) -> bool {
    let Some((piece_bytes, stream)) = input.split_first() else { return false };
    let mut stream = stream.to_vec();
    correct_checksums(&mut stream);
    load(&stream, usize::from(*piece_bytes) + 1).is_ok()
}

fn correct_checksums(stream: &mut [u8]) -> Option<()> {
    const MAGIC_BYTES: usize = 16;
    let (mut rest, mut crc) = (stream.get_mut(MAGIC_BYTES..)?, 0);
    loop {
        let (head, after) = rest.split_first_chunk_mut::<14>()?;
        crc = crc32c::crc32c_append(crc, &head[..10]);
        head[10..].copy_from_slice(&crc.to_le_bytes());
        let len = |at: usize| u32::from_le_bytes(std::array::from_fn(|i| head[at + i])) as usize;
        let (body, after) = after.split_at_mut_checked(usize::from(head[1]) + len(2) + len(6))?;
        (rest, crc) = (after, crc32c::crc32c_append(crc, body));
    }
}

fn load(stream: &[u8], piece_bytes: usize) -> Fallible<()> {
    let (_dir, path) = scratch_file(b"");
    let mut receiver = RecordReceiver::create(&path, &Options::default())?;
    stream.chunks(piece_bytes).try_for_each(|piece| receiver.push(piece))?;
    receiver.end()?.1.finish()?;
    let backend = LmdbBackend::open_read_only(&path, Options::default())?;
    entries(&backend)?;
    StateMachine::open(Arc::new(backend), Config::default())?;
    Ok(())
}

fn entries(backend: &dyn Backend) -> Fallible<Entries> {
    let mut entries = Vec::new();
    for bucket in Bucket::ALL {
        backend.scan(bucket, &[], &mut |key, value| {
            entries.push((bucket, key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        })?;
    }
    Ok(entries)
}

pub(crate) fn stream_examples() -> Vec<Vec<u8>> {
    let example = |(requests, compresses): (Vec<u8>, bool)| -> Fallible<Vec<u8>> {
        let backend = Arc::new(MemoryBackend::new());
        members::apply(&requests, &backend);
        let mut out = vec![100];
        let mut encoder = Encoder::new(&mut out);
        for (bucket, key, value) in &entries(&*backend)? {
            encoder.add(Item::Entry { bucket: *bucket, key, value }, &mut out);
        }
        if compresses {
            add_compressed(&mut encoder, &mut out)?;
        }
        encoder.finish(&mut out);
        Ok(out)
    };
    let examples = members::request_examples().into_iter().zip([false, true]).map(example);
    examples.collect::<Fallible<_>>().expect("memory does not fail")
}

/// Adds a dictionary, a record that uses it, and a record that the loader compresses with it.
fn add_compressed(encoder: &mut Encoder, out: &mut Vec<u8>) -> Fallible<()> {
    let values: Vec<_> = (0..100).map(|number| format!("replica {number}, ").repeat(36)).collect();
    let dictionary = zstd::dict::from_samples(&values, 256)?;
    encoder.add(Item::Dictionary(&dictionary), out);
    let (key, head) = record(4, b"");
    let len = u16::try_from(head.len())?.to_le_bytes();
    let frame =
        zstd::bulk::Compressor::with_dictionary(1, &dictionary)?.compress(values[0].as_bytes())?;
    let stored = [&len[..], &len, &head, &frame].concat();
    encoder.add(Item::Compressed { key: key.as_bytes(), head: &head, stored: &stored }, out);
    let (key, value) = record(5, values[1].as_bytes());
    encoder.add(Item::Entry { bucket: Bucket::Key, key: key.as_bytes(), value: &value }, out);
    Ok(())
}

fn record(revision: i64, value: &[u8]) -> (RecordKey, Vec<u8>) {
    let kv = mvccpb::KeyValue {
        key: revision.to_string().into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        value: value.to_vec().into(),
        lease: 0,
    };
    (RecordKey::new(Revision::new(revision, 0), false), kv.encode_to_vec())
}

/// An intact LMDB file with branch, overflow and free pages.
struct Original {
    file: Vec<u8>,
    entries: Entries,
    /// The offsets near a byte that is not zero. The others are mostly unused.
    offsets: Vec<usize>,
}

fn original() -> Fallible<Original> {
    let (_dir, path) = scratch_file(b"");
    let mut loader = Loader::create(&path, &Options::default())?;
    for (revision, len) in (2..).zip([5000, 1500, 1500, 1500, 1, 1500]) {
        let (key, value) = record(revision, &vec![0; len]);
        loader.put(Bucket::Key, key.as_bytes(), &value)?;
    }
    loader.finish()?;
    let entries = entries(&LmdbBackend::open_read_only(&path, Options::default())?)?;
    let file = std::fs::read(&path)?;
    let is_used = |at: &usize| file[at.saturating_sub(8)..=*at].iter().any(|byte| *byte != 0);
    let offsets = (0..file.len()).filter(is_used).collect();
    Ok(Original { file, entries, offsets })
}

/// Changes of an LMDB file: two bytes choose a place, and the third has the bits to flip. A file that
/// passes the check must have the entries of a commit, and LMDB must not crash on it.
pub(crate) fn lmdb(input: &[u8]) -> bool {
    static ORIGINAL: LazyLock<Original> =
        LazyLock::new(|| original().expect("the directory is writable"));
    let mut file = ORIGINAL.file.clone();
    for &[low, high, bits] in input.as_chunks().0 {
        let place = usize::from(u16::from_le_bytes([low, high])) % ORIGINAL.offsets.len();
        file[ORIGINAL.offsets[place]] ^= bits;
    }
    let (_dir, path) = scratch_file(&file);
    let read_and_write = || -> Fallible<()> {
        LmdbBackend::check_all(&path)?;
        let backend = LmdbBackend::open(&path, Options::default())?;
        let found = entries(&backend)?;
        assert!(found == ORIGINAL.entries || found.is_empty(), "damage was not detected");
        let dropped = (2..5).map(|revision| record(revision, b"").0).collect();
        Ok(backend.commit(&Batch { dropped, ..Batch::default() })?)
    };
    read_and_write().is_ok()
}

pub(crate) fn lmdb_examples() -> Vec<Vec<u8>> {
    vec![vec![200, 3, 0, 100, 5, 0]]
}
