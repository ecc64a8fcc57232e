//! Tests of the CRCs that compressed records store for hashes.

use std::ops::ControlFlow;

use retcd_state_machine::backend::{Backend, Item};

use super::compressed::Compressed;
use super::compression_tests::{MANY, Records, hash, objects, record, write};
use super::tests::{open, options};
use super::{LmdbBackend, Loader};

/// The numbers of compressed records with and without a CRC. Checks the CRCs that a scan returns.
fn check(backend: &LmdbBackend, records: &Records) -> (usize, usize) {
    let mut rest = records.iter();
    let mut visit = |_: &[u8], head: &[u8], whole: Option<(usize, u32)>| {
        let (_, record) = rest.next().unwrap();
        let found = whole.unwrap_or_else(|| (head.len(), crc32c::crc32c(head)));
        assert_eq!(found, (record.len(), crc32c::crc32c(record)));
        ControlFlow::Continue(())
    };
    backend.scan_crcs(b"", &mut visit).unwrap();
    assert_eq!(rest.len(), 0);
    let mut counts = [0, 0];
    let mut count = |item: Item<'_>| {
        if let Item::Compressed { stored, .. } = item {
            counts[usize::from(Compressed::decode(stored).unwrap().crc().is_none())] += 1;
        }
        ControlFlow::Continue(())
    };
    backend.stream(&mut count).unwrap();
    counts.into()
}

#[test]
fn records_of_an_older_release_are_hashed_alike_and_get_their_crcs_from_a_defragmentation() {
    let dir = tempfile::tempdir().unwrap();
    let (backend, records) = (open(&dir.path().join("db")), objects("pod", 2..MANY));
    write(&backend, &records);
    assert_eq!(check(&backend, &records), (records.len(), 0));

    let path = dir.path().join("old");
    let mut loader = Loader::create(&path, &options()).unwrap();
    let mut copy_without_crc = |mut item: Item<'_>| {
        if let Item::Compressed { stored, .. } = &mut item {
            *stored = &stored[..stored.len() - 12];
        }
        loader.add(item).unwrap();
        ControlFlow::Continue(())
    };
    backend.stream(&mut copy_without_crc).unwrap();
    loader.finish().unwrap();
    let old = open(&path);
    assert_eq!(check(&old, &records), (0, records.len()));
    // A smaller file would be copied page by page.
    let more = vec![record(MANY, &(0..300_000).flat_map(hash).collect::<Vec<_>>())];
    write(&old, &more);
    old.defragment().unwrap();
    assert_eq!(check(&old, &[records, more].concat()).1, 0);
}
