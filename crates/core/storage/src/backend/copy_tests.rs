//! Tests of the rule that a copy is never larger than its source.

use std::ops::ControlFlow;
use std::path::Path;

use proptest::prelude::*;
use retcd_state_machine::backend::{Backend, Batch};
use retcd_state_machine::schema::Bucket;

use super::compression_tests::{MANY, Records, entries, hash, objects, record, write};
use super::stream::{Decoder, Encoder};
use super::tests::{all, key, options};
use super::{Format, LmdbBackend, Loader, Options};
use crate::encryption::{KeyList, Keys};

/// Each commit of a copy leaves a few free pages.
const SLACK_BYTES: u64 = 128 << 10;

fn with_key(byte: u8) -> Options {
    Options { keys: Keys::new(&KeyList { keys: vec![[byte; 32]], encrypts: true }), ..options() }
}

/// Kind 0 is random, 1 is too small to be compressed, 2 is large, and the others are objects.
fn values(kind: u8, mains: std::ops::Range<i64>) -> Records {
    let noise: Vec<u8> = (0..100).flat_map(hash).collect();
    match kind {
        0 => mains.map(|main| record(main, &noise)).collect(),
        1 => mains.map(|main| record(main, b"small")).collect(),
        2 => mains.step_by(100).map(|main| record(main, &b"a line\n".repeat(50_000))).collect(),
        _ => objects(&kind.to_string(), mains),
    }
}

fn encoded(source: &LmdbBackend) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut encoder = Encoder::new(&mut bytes);
    let streamed = source.stream(&mut |item| {
        encoder.add(item, &mut bytes);
        ControlFlow::Continue(())
    });
    streamed.unwrap();
    encoder.finish(&mut bytes);
    bytes
}

fn load(path: &Path, options: Options, fill: impl FnOnce(&mut Loader)) -> LmdbBackend {
    let mut loader = Loader::create(path, &options).unwrap();
    fill(&mut loader);
    loader.finish().unwrap();
    LmdbBackend::check_all(path).unwrap();
    LmdbBackend::open(path, options).unwrap()
}

fn decoded(path: &Path, options: Options, bytes: &[u8]) -> LmdbBackend {
    load(path, options, |loader| {
        let mut decoder = Decoder::default();
        decoder.push(bytes);
        while let Some(item) = decoder.next_item().unwrap() {
            loader.add(item).unwrap();
        }
        decoder.finish().unwrap();
    })
}

fn file_bytes(backend: &LmdbBackend) -> u64 {
    backend.size().unwrap().total_bytes
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4, max_shrink_iters: 8, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "system tier: compresses several large databases"]
    fn no_copy_is_larger_than_its_source(
        phases in prop::collection::vec((0..5_u8, 100..MANY), 1..4),
        dropped_step in 2..50_usize,
        compresses: bool,
    ) {
        let dir = tempfile::tempdir().unwrap();
        let source = LmdbBackend::open(&dir.path().join("db"), with_key(1)).unwrap();
        let mut next = 2;
        // The source gets two dictionaries, and is too large to be defragmented in one step.
        for (kind, count) in [&[(5, MANY)], &*phases, &[(0, MANY), (6, 4 * MANY)]].concat() {
            write(&source, &values(kind, next..next + count));
            next += count;
        }
        let dropped = (2..next).step_by(dropped_step).map(key).collect();
        source.commit(&Batch { dropped, ..Batch::default() }).unwrap();
        let (content, size) = (all(&source, Bucket::Key, b""), file_bytes(&source));

        let bytes = encoded(&source);
        prop_assert!(bytes.len() as u64 <= size);
        let received = decoded(&dir.path().join("received"), Options { compresses, ..with_key(2) }, &bytes);
        let restored = load(&dir.path().join("restored"), with_key(3), |loader| {
            for (key, value) in &content {
                loader.put(Bucket::Key, key, value).unwrap();
            }
        });
        source.defragment().unwrap();
        // A snapshot has no dictionaries, so the restored database has learnt others.
        for (copy, slack) in [(received, SLACK_BYTES), (source, SLACK_BYTES), (restored, size / 10)] {
            prop_assert!(file_bytes(&copy) <= size + slack, "{:?}: {} from {size}", copy.path(), file_bytes(&copy));
            prop_assert!(all(&copy, Bucket::Key, b"") == content);
        }
    }
}

#[test]
fn the_sample_of_the_record_stream_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let copy =
        decoded(&dir.path().join("copy"), options(), include_bytes!("samples/records-1.bin"));
    assert_eq!(copy.format(), Format::Compressed);
    let expected = [objects("pod", 2..5), vec![record(MANY, b"small")]].concat();
    assert_eq!(all(&copy, Bucket::Key, b""), entries(&expected));
}
