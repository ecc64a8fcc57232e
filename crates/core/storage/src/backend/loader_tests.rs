//! Tests of the trees that a loader builds: they pass the check, and LMDB can read and change them.

use std::collections::BTreeMap;
use std::path::Path;

use retcd_state_machine::backend::{Backend, Batch};
use retcd_state_machine::schema::Bucket;

use super::tests::{all, key, options};
use super::{LmdbBackend, Loader, Options};

type Model = BTreeMap<i64, Vec<u8>>;

fn value(main: i64, len: usize) -> Vec<u8> {
    main.to_le_bytes().into_iter().cycle().take(len).collect()
}

fn uncompressed() -> Options {
    Options { compresses: false, ..options() }
}

fn put_all(loader: &mut Loader, model: &mut Model, records: impl Iterator<Item = (i64, usize)>) {
    for (main, len) in records {
        loader.put(Bucket::Key, key(main).as_bytes(), &value(main, len)).unwrap();
        model.insert(main, value(main, len));
    }
}

fn assert_content(backend: &LmdbBackend, model: &Model) {
    LmdbBackend::check_all(backend.path()).unwrap();
    let expected =
        model.iter().map(|(main, value)| (key(*main).as_bytes().to_vec(), value.clone()));
    assert!(all(backend, Bucket::Key, b"").into_iter().eq(expected));
    for (main, value) in model {
        assert_eq!(backend.get(Bucket::Key, key(*main).as_bytes()).unwrap().as_ref(), Some(value));
    }
}

/// Checks the loaded file, and again after LMDB has appended to its pages and merged them.
fn assert_usable(path: &Path, mut model: Model) {
    let backend = LmdbBackend::open(path, uncompressed()).unwrap();
    assert_content(&backend, &model);
    let next = model.keys().last().map_or(2, |last| last + 1);
    let dropped: Vec<_> = model.keys().rev().copied().filter(|main| main % 7 != 0).collect();
    model.retain(|main, _| main % 7 == 0);
    model.insert(next, value(next, 100));
    let batch = Batch {
        records: vec![(key(next), value(next, 100).into())],
        dropped: dropped.into_iter().map(key).collect(),
        ..Batch::default()
    };
    backend.commit(&batch).unwrap();
    assert_content(&backend, &model);
}

fn load_and_check(records: impl Iterator<Item = (i64, usize)>) {
    let dir = tempfile::tempdir().unwrap();
    let (path, mut model) = (dir.path().join("db"), Model::new());
    let mut loader = Loader::create(&path, &uncompressed()).unwrap();
    put_all(&mut loader, &mut model, records);
    loader.finish().unwrap();
    assert_usable(&path, model);
}

#[test]
fn trees_end_well_with_any_number_of_leaves() {
    // A page of 4 KiB takes two of these records, or 145 children.
    for leaves in [0, 1, 2, 3, 144, 145, 146, 147, 148, 290, 291, 292] {
        load_and_check((2..2 + 2 * leaves).map(|main| (main, 1900)));
    }
}

#[test]
#[ignore = "system tier: writes several large databases"]
fn trees_end_well_with_any_number_of_branches() {
    for leaves in [145 * 145, 145 * 145 + 1, 146 * 145 + 1, 146 * 145 + 2] {
        load_and_check((2..2 + 2 * leaves).map(|main| (main, 1900)));
    }
}

#[test]
fn values_of_any_length_are_loaded() {
    let lengths = (0..40).chain(1980..2060).chain(4060..4100).chain([300_000, 5, 1 << 20, 0]);
    load_and_check((2..).zip(lengths));
}

#[test]
fn records_out_of_order_are_inserted_or_replace_earlier_ones() {
    let even = (1..500).map(|half| (2 * half, 100));
    load_and_check(even.chain([(998, 7), (501, 3000), (2, 5000), (2000, 9)]));
}

#[test]
fn other_buckets_and_dropped_records_may_interrupt_the_records() {
    for (leases_before, leases_between, drops) in [(40, 0, false), (1, 40, false), (0, 0, true)] {
        let dir = tempfile::tempdir().unwrap();
        let (path, mut model) = (dir.path().join("db"), Model::new());
        let mut loader = Loader::create(&path, &uncompressed()).unwrap();
        let put_leases = |loader: &mut Loader, ids: std::ops::Range<u8>| {
            ids.for_each(|id| loader.put(Bucket::Lease, &[id], &value(1, 100_000)).unwrap());
        };
        put_leases(&mut loader, 0..leases_before);
        put_all(&mut loader, &mut model, (2..1000).map(|main| (main, 100)));
        put_leases(&mut loader, 100..100 + leases_between);
        if drops {
            loader.drop_records([key(2), key(999)].iter());
            model.retain(|main, _| ![2, 999].contains(main));
        }
        put_all(&mut loader, &mut model, (1000..9000).map(|main| (main, 100)));
        loader.finish().unwrap();
        let leases = LmdbBackend::open(&path, uncompressed()).unwrap().count(Bucket::Lease);
        assert_eq!(leases.unwrap(), usize::from(leases_before + leases_between));
        assert_usable(&path, model);
    }
}

#[test]
fn a_copy_that_exceeds_the_map_is_a_shortage_and_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let mut loader = Loader::create(&path, &Options { map_bytes: 1 << 20, ..options() }).unwrap();
    let put = |main| loader.put(Bucket::Key, key(main).as_bytes(), &[0; 300]);
    assert!((2..10_000).try_for_each(put).unwrap_err().is_shortage());
    drop(loader);
    assert!(!path.exists());
}
