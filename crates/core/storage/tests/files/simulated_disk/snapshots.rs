//! Tests of the snapshot files.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use retcd_api::{raftpb, walpb};
use retcd_simulated_disk::SimFs;
use retcd_storage::fs::{Access, Fs};
use retcd_storage::snapshot::{Error, Snapshots};

const DIR: &str = "/data/member/snap";

#[test]
fn the_newest_valid_snapshot_is_loaded() {
    let (_, snapshots) = empty();
    for (term, index) in [(1, 10), (2, 20), (2, 300)] {
        snapshots.save(&snapshot(term, index)).unwrap();
    }
    let valid = [record(0, 0), record(1, 10), record(2, 20)];
    assert_eq!(snapshots.load_newest(&valid).unwrap(), Some(snapshot(2, 20)));
    assert_eq!(snapshots.load_newest(&[record(3, 20)]).unwrap(), None, "another term");
    assert!(matches!(snapshots.save(&snapshot(1, 0)), Err(Error::Empty)));
}

#[test]
fn a_damaged_snapshot_is_renamed_and_an_older_one_loaded() {
    let valid = [record(1, 10), record(1, 11)];
    let path = Path::new(DIR).join("0000000000000001-000000000000000b.snap");
    let (fs, snapshots) = empty();
    snapshots.save(&snapshot(1, 11)).unwrap();
    let len = fs.open(&path, Access::Read).unwrap().size().unwrap();
    for offset in 0..len {
        let (fs, snapshots) = empty();
        snapshots.save(&snapshot(1, 10)).unwrap();
        snapshots.save(&snapshot(1, 11)).unwrap();
        assert!(fs.flip(&path, usize::try_from(offset).unwrap(), 1));
        assert_eq!(snapshots.load_newest(&valid).unwrap(), Some(snapshot(1, 10)), "{offset}");
        let files = fs.list(Path::new(DIR)).unwrap();
        assert_eq!(files[1], "0000000000000001-000000000000000b.snap.broken");
    }
}

#[test]
fn a_saved_snapshot_survives_a_crash_and_an_incomplete_one_is_ignored() {
    for seed in 0..50 {
        for step in 0..8 {
            let fs = SimFs::new(seed);
            fs.create_dir_all(Path::new(DIR)).unwrap();
            let snapshots = Snapshots::new(Arc::new(fs.clone()), Path::new(DIR));
            snapshots.save(&snapshot(1, 10)).unwrap();
            fs.stop_at(fs.operations() + step);
            let is_saved = snapshots.save(&snapshot(1, 20)).is_ok();
            fs.crash();
            snapshots.remove_leftovers().unwrap();
            let valid = [record(1, 10), record(1, 20)];
            let loaded = snapshots.load_newest(&valid).unwrap().unwrap();
            let expected = [snapshot(1, 10), snapshot(1, 20)];
            assert!(expected[usize::from(is_saved)..].contains(&loaded), "step {step}");
            let files = fs.list(Path::new(DIR)).unwrap();
            assert!(files.iter().all(|name| Path::new(name).extension() == Some("snap".as_ref())));
        }
    }
}

#[test]
fn a_snapshot_without_space_leaves_no_file() {
    let (fs, snapshots) = empty();
    snapshots.save(&snapshot(1, 10)).unwrap();
    fs.set_free_bytes(Some(5));
    let error = snapshots.save(&snapshot(1, 20)).unwrap_err();
    assert!(error.is_shortage(), "{error}");
    assert_eq!(fs.list(Path::new(DIR)).unwrap(), ["0000000000000001-000000000000000a.snap"]);
    fs.set_free_bytes(Some(500));
    snapshots.save(&snapshot(1, 20)).unwrap();
}

#[test]
fn purge_keeps_the_newest() {
    let (fs, snapshots) = empty();
    for index in 1..=4 {
        snapshots.save(&snapshot(1, index)).unwrap();
    }
    fs.open(&Path::new(DIR).join("db"), Access::Replace).unwrap();
    assert_eq!(snapshots.purge(0).unwrap(), Vec::<String>::new());
    let removed = snapshots.purge(3).unwrap();
    assert_eq!(removed, ["0000000000000001-0000000000000001.snap"]);
    assert_eq!(snapshots.purge(3).unwrap(), Vec::<String>::new());
    let files = fs.list(Path::new(DIR)).unwrap();
    assert_eq!(files.len(), 4);
    assert!(files.contains(&"db".to_owned()));
}

fn empty() -> (SimFs, Snapshots) {
    let fs = SimFs::new(1);
    fs.create_dir_all(Path::new(DIR)).unwrap();
    let snapshots = Snapshots::new(Arc::new(fs.clone()), Path::new(DIR));
    (fs, snapshots)
}

fn snapshot(term: u64, index: u64) -> raftpb::Snapshot {
    let conf_state = raftpb::ConfState { voters: vec![1, 2], ..raftpb::ConfState::default() };
    let metadata = raftpb::SnapshotMetadata { conf_state: Some(conf_state), index, term };
    raftpb::Snapshot { data: Bytes::from_static(b"{}"), metadata: Some(metadata) }
}

fn record(term: u64, index: u64) -> walpb::Snapshot {
    walpb::Snapshot { index, term, conf_state: None }
}
