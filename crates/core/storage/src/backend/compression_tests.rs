//! Tests of compressed databases, and of copies of their files.

use std::fmt::Write as _;
use std::ops::{ControlFlow, Range};
use std::os::unix::fs::FileExt;
use std::path::Path;

use proptest::prelude::*;
use retcd_state_machine::backend::{Backend, Batch, Encoded};
use retcd_state_machine::mvcc::{KeyValue, RecordKey};
use retcd_state_machine::schema::Bucket;
use sha2::{Digest, Sha256};

use super::compressed::{Compressed, Compressor, Dictionary};
use super::tests::{Entries, all, key, open, options};
use super::{Error, Format, LmdbBackend, Loader, Options};

/// So many objects are more than a database that is left alone.
pub(super) const MANY: i64 = 2500;

pub(super) type Records = Vec<(RecordKey, Encoded)>;

pub(super) fn hash(seed: impl std::fmt::Debug) -> [u8; 32] {
    Sha256::digest(format!("{seed:?}")).into()
}

/// 8 KB that all objects of a kind share, and that do not repeat themselves, with the object's number here and there.
fn object(kind: &str, number: i64) -> Vec<u8> {
    let mut text = String::new();
    for line in 0..250 {
        let word = u128::from_le_bytes(*hash((kind, line)).first_chunk().unwrap());
        write!(text, "{word:x}").unwrap();
        if line % 50 == 0 {
            write!(text, "{number}").unwrap();
        }
    }
    text.into_bytes()
}

pub(super) fn record(main: i64, value: &[u8]) -> (RecordKey, Encoded) {
    let name = format!("/registry/things/{main}");
    let (create_revision, mod_revision, lease) = (main, main, main % 3);
    let kv =
        KeyValue { key: name.as_bytes(), create_revision, mod_revision, version: 1, value, lease };
    (key(main), kv.to_encoded(&mut Vec::new()))
}

pub(super) fn objects(kind: &str, mains: Range<i64>) -> Records {
    let template = String::from_utf8(object(kind, -7_777_777)).unwrap();
    mains
        .map(|main| record(main, template.replace("-7777777", &main.to_string()).as_bytes()))
        .collect()
}

pub(super) fn write(backend: &LmdbBackend, records: &Records) {
    backend.commit(&Batch { records: records.clone(), ..Batch::default() }).unwrap();
}

pub(super) fn entries(records: &[(RecordKey, Encoded)]) -> Entries {
    records.iter().map(|(key, record)| (key.as_bytes().to_vec(), record.to_vec())).collect()
}

#[track_caller]
fn assert_has(backend: &LmdbBackend, records: &[(RecordKey, Encoded)]) {
    assert!(all(backend, Bucket::Key, b"") == entries(records), "other records than were written");
}

fn in_use(backend: &LmdbBackend) -> usize {
    usize::try_from(backend.size().unwrap().in_use_bytes).unwrap()
}

fn bytes_of(records: &Records) -> usize {
    records.iter().map(|(_, record)| record.len()).sum()
}

#[test]
fn a_large_database_is_compressed_and_every_read_returns_what_was_written() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let backend = open(&path);
    let (first, later) = (objects("pod", 2..100), objects("pod", 100..MANY));
    write(&backend, &first);
    assert_eq!(backend.format(), Format::Sums, "a small one stays readable for older releases");
    write(&backend, &later);
    assert_eq!(backend.format(), Format::Compressed);
    assert!(in_use(&backend) < bytes_of(&later) / 8, "{}", in_use(&backend));
    drop(backend);

    LmdbBackend::check_all(&path).unwrap();
    let backend = open(&path);
    let records = [first, later].concat();
    assert_has(&backend, &records);
    let (wanted, record) = &records[1000];
    assert_eq!(backend.get(Bucket::Key, wanted.as_bytes()).unwrap().unwrap(), **record);
    let mut found = Vec::new();
    let keys = [*wanted, key(MANY), records[0].0];
    backend.get_records(&keys, &mut |_, record| found.push(record.map(<[u8]>::to_vec))).unwrap();
    assert_eq!(found, [Some(record.to_vec()), None, Some(records[0].1.to_vec())]);

    let mut rest = records.iter();
    let mut visit = |key: &[u8], head: &[u8], len| {
        let (expected, record) = rest.next().unwrap();
        let without_value = |bytes| KeyValue::decode(bytes).unwrap().without_value();
        assert_eq!((key, len), (expected.as_bytes(), record.len()));
        assert_eq!(KeyValue::decode(head).unwrap().without_value(), without_value(record));
        ControlFlow::Continue(())
    };
    backend.scan_heads(b"", &mut visit).unwrap();
    assert_eq!(rest.len(), 0);
}

#[test]
fn encrypted_values_are_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let backend = open(&dir.path().join("db"));
    let noise: Vec<u8> = (0..1000).flat_map(hash).collect();
    let at = |main| usize::try_from(main).unwrap();
    let records: Records = (2..MANY).map(|main| record(main, &noise[at(main)..][..8000])).collect();
    write(&backend, &records);
    assert_eq!(backend.format(), Format::Sums);
    assert_has(&backend, &records);
}

#[test]
fn another_kind_of_values_gets_another_dictionary() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let backend = open(&path);
    let (pods, nodes) = (objects("pod", 2..MANY), objects("node", MANY..5 * MANY));
    write(&backend, &pods);
    write(&backend, &nodes);
    assert!(in_use(&backend) < bytes_of(&nodes) / 8, "{}", in_use(&backend));
    let records = [pods, nodes].concat();
    drop(backend);
    let backend = open(&path);
    assert_has(&backend, &records);
    backend
        .commit(&Batch { dropped: (2..MANY - 10).map(key).collect(), ..Batch::default() })
        .unwrap();
    let left = &records[usize::try_from(MANY).unwrap() - 12..];
    // Too large to be copied at once.
    let noise: Vec<u8> = (0..300_000).flat_map(hash).collect();
    let large = vec![record(5 * MANY, &noise)];
    write(&backend, &large);
    backend.defragment().unwrap();
    drop(backend);
    assert_has(&open(&path), &[left, &large].concat());
}

#[test]
fn without_compression_a_defragmentation_restores_the_older_format() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let records = objects("pod", 2..MANY);
    write(&open(&path), &records);
    let open_with = |expands_up_to| {
        LmdbBackend::open(&path, Options { compresses: false, expands_up_to, ..options() }).unwrap()
    };
    for too_little in [None, Some(bytes_of(&records) as u64)] {
        let sizes = open_with(too_little).defragment().unwrap();
        assert!(sizes.after_bytes <= sizes.before_bytes, "{sizes:?}");
    }
    let backend = open_with(Some(2 * bytes_of(&records) as u64));
    assert_has(&backend, &records);
    backend.defragment().unwrap();
    assert_eq!((backend.format(), backend.is_outdated()), (Format::Sums, false));
    drop(backend);

    let backend = open(&path);
    assert_has(&backend, &records);
    backend.defragment().unwrap();
    assert!(in_use(&backend) < bytes_of(&records) / 8, "{}", in_use(&backend));
    assert_has(&backend, &records);
}

/// `samples/format-2.db` was written by retcd 0.2.1.
#[test]
fn the_file_of_an_older_release_is_compressed_only_when_it_is_rewritten() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    std::fs::write(&path, include_bytes!("samples/format-2.db")).unwrap();
    let backend = open(&path);
    assert!(!backend.is_outdated(), "a small one would stay as it is");
    write(&backend, &objects("pod", 1000..1000 + MANY));
    assert_eq!((backend.format(), backend.is_outdated()), (Format::Sums, true));
    let before = Bucket::ALL.map(|bucket| all(&backend, bucket, b""));
    let sizes = backend.defragment().unwrap();
    assert_eq!((backend.format(), backend.is_outdated()), (Format::Compressed, false));
    assert!(sizes.after_bytes < sizes.before_bytes / 8, "{sizes:?}");
    drop(backend);
    let backend = open(&path);
    assert_eq!(Bucket::ALL.map(|bucket| all(&backend, bucket, b"")), before);
}

#[test]
fn a_loaded_database_is_compressed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let records = objects("pod", 2..3 * MANY);
    let mut loader = Loader::create(&path, &options()).unwrap();
    for (key, record) in &records {
        loader.put(Bucket::Key, key.as_bytes(), record).unwrap();
    }
    loader.finish().unwrap();
    let backend = open(&path);
    assert!(in_use(&backend) < bytes_of(&records) / 2, "{}", in_use(&backend));
    assert_has(&backend, &records);
}

/// Flips a bit of every occurrence of `text` in a file, so many bytes after its start.
fn flip_after(path: &Path, text: &[u8], distance: usize) {
    let bytes = std::fs::read(path).unwrap();
    let file = std::fs::File::options().write(true).open(path).unwrap();
    let is_text = |at: &usize| bytes[*at..].starts_with(text);
    let places: Vec<usize> = (0..bytes.len()).filter(is_text).map(|at| at + distance).collect();
    assert!(!places.is_empty());
    for at in places {
        file.write_at(&[bytes[at] ^ 1], at as u64).unwrap();
    }
}

#[test]
fn damage_to_a_dictionary_a_compressed_record_or_the_format_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let whole = dir.path().join("whole");
    write(&open(&whole), &objects("pod", 2..MANY));
    let dictionary_magic = 0xec30_a437_u32.to_le_bytes();
    let places: [(&[u8], usize); 4] = [
        (&dictionary_magic, 5000),
        (b"dictionary/", 3),
        (b"/registry/things/1234", 50),
        (b"format3", 6),
    ];
    for (number, (text, distance)) in places.into_iter().enumerate() {
        let path = dir.path().join(number.to_string());
        std::fs::copy(&whole, &path).unwrap();
        flip_after(&path, text, distance);
        let opened = LmdbBackend::open(&path, options());
        assert!(matches!(opened, Err(Error::Damaged { .. })), "{number}: {opened:?}");
    }
}

#[test]
fn a_pinned_file_stays_the_same_database_while_commits_go_on() {
    let dir = tempfile::tempdir().unwrap();
    let backend = open(&dir.path().join("db"));
    let records = objects("pod", 2..MANY);
    write(&backend, &records);
    // So that there are free pages, which later commits use.
    backend.commit(&Batch { dropped: (2..500).map(key).collect(), ..Batch::default() }).unwrap();
    let pinned = backend.pin_file().unwrap();
    let mut copy = Vec::new();
    for round in 0.. {
        let dropped = (500 + 20 * round..520 + 20 * round).map(key).collect();
        let records = objects("pod", MANY + 20 * round..MANY + 20 * round + 20);
        backend.commit(&Batch { records, dropped, ..Batch::default() }).unwrap();
        if round == 10 {
            backend.defragment().unwrap();
        }
        // The first piece ends within the meta pages.
        let piece = pinned.read(copy.len() as u64, if round == 0 { 5000 } else { 30_000 }).unwrap();
        if piece.is_empty() {
            break;
        }
        copy.extend(piece);
    }
    assert_eq!(copy.len() as u64, pinned.bytes());
    let path = dir.path().join("copy");
    std::fs::write(&path, &copy).unwrap();
    LmdbBackend::check_copy(&path).unwrap();
    assert_has(&open(&path), &records[498..]);
}

#[test]
fn a_frame_that_announces_an_impossible_length_is_refused() {
    let is_accepted = |frame: &[u8]| Compressed::decode(&[&[0; 4], frame].concat()).is_some();
    assert!(is_accepted(&zstd::bulk::compress(&vec![0; 16 << 20], 1).unwrap()));
    assert!(!is_accepted(b"\x28\xb5\x2f\xfd\xa0\xff\xff\xff\xff\x01\0\0"));
}

#[test]
fn any_record_comes_back_byte_for_byte_or_is_left_alone() {
    let samples: Vec<_> = (0..100).map(|number| object("pod", number)).collect();
    let dictionary =
        Dictionary::new(zstd::dict::from_samples(&samples, 16 << 10).unwrap()).unwrap();
    let compressor = std::cell::RefCell::new(Compressor::new(&dictionary));
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    let seed = proptest::test_runner::TestRng::deterministic_rng(config.rng_algorithm);
    // Fields in any order, twice, or unknown, as another program may have written them.
    let field = prop_oneof![
        (0..8000_usize).prop_map(|len| {
            let kv =
                KeyValue { value: &samples[0][..len.min(samples[0].len())], ..KeyValue::default() };
            kv.to_encoded(&mut Vec::new()).to_vec()
        }),
        (2..9_u8, 0..128_u8).prop_map(|(tag, number)| vec![tag << 3, number]),
        Just(b"\x0a\x03key".to_vec()),
    ];
    let compressed = std::cell::Cell::new(0);
    let check = |fields: Vec<Vec<u8>>| {
        let (record, mut stored, mut back) = (fields.concat(), Vec::new(), vec![1, 2, 3]);
        if compressor.borrow_mut().compress(&record, &mut stored) {
            let stored = Compressed::decode(&stored).unwrap();
            stored.decompress(&dictionary, &mut back).unwrap();
            prop_assert_eq!((stored.record_len(), &back), (record.len(), &record));
            compressed.set(compressed.get() + 1);
        }
        Ok(())
    };
    let mut runner = proptest::test_runner::TestRunner::new_with_rng(config, seed);
    runner.run(&proptest::collection::vec(field, 0..5), check).unwrap();
    assert!(compressed.get() > 20);
}
