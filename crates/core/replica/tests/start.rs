//! Tests of the start of a member from what a crash has left on its disk.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::path::Path;
use std::sync::Arc;

use retcd_api::raftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use retcd_replica::start::{Error, initial_state, open_log, wal_record};
use retcd_simulated_disk::SimFs;
use retcd_storage::fs::Fs;
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal::{self, EntryRef, Wal};

const DIR: &str = "/member/wal";
const SEGMENT_BYTES: u64 = 512;

/// An earlier release leaves this after a power failure: the log has lost the last commit index, then a snapshot of the
/// database was saved, and what was before it removed. Only the database proves that the snapshot was committed.
#[test]
fn a_log_cut_behind_an_unconfirmed_snapshot_opens_if_the_database_has_reached_it() {
    let fs: Arc<dyn Fs> = Arc::new(SimFs::new(1));
    let snapshots = Snapshots::new(Arc::clone(&fs), Path::new("/member/snap"));
    fs.create_dir_all(Path::new("/member/snap")).unwrap();
    let options = wal::Options {
        segment_bytes: SEGMENT_BYTES,
        prepares_in_background: false,
        ..wal::Options::default()
    };

    let mut log = Wal::create(Arc::clone(&fs), Path::new(DIR), b"ids", options.clone()).unwrap();
    let entries: Vec<Entry> =
        (1..=40).map(|index| Entry { term: 2, index, ..Entry::default() }).collect();
    let state = HardState { term: 2, vote: 1, commit: 25 };
    log.append(Some(&state), entries[..1].iter().map(EntryRef::from)).unwrap();
    for entry in &entries[1..] {
        log.append(None, [EntryRef::from(entry)].into_iter()).unwrap();
        log.flush(true).unwrap();
    }
    let conf_state = ConfState { voters: vec![1], ..ConfState::default() };
    let metadata = SnapshotMetadata { conf_state: Some(conf_state), index: 30, term: 2 };
    let snapshot = Snapshot { metadata: Some(metadata), ..Snapshot::default() };
    snapshots.save(&snapshot).unwrap();
    log.save_snapshot(&wal_record(&snapshot)).unwrap();
    log.release_to(30);
    assert!(!wal::purge(fs.as_ref(), Path::new(DIR), 1).unwrap().is_empty());
    drop(log);

    let open =
        |applied| open_log(Arc::clone(&fs), Path::new(DIR), &snapshots, applied, options.clone());
    assert!(matches!(open(29), Err(Error::Wal(wal::Error::SnapshotNotFound { .. }))));
    let (from, _log, replayed) = open(30).unwrap();
    assert_eq!(from.index, 30);
    let initial = initial_state(&from, replayed);
    assert_eq!((initial.snapshot_index, initial.snapshot_term), (30, 2));
    assert_eq!(initial.entries, entries[30..]);
}
