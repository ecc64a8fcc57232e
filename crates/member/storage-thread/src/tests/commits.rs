//! Tests of commits, compaction hashes and Raft snapshots.

use std::sync::Arc;

use retcd_replica::start::wal_record;
use retcd_storage::fs::RealFs;
use retcd_storage::snapshot::Snapshots;

use super::fixture::{Fixture, confirmed, full_batch, wait_until};

#[test]
fn the_hash_of_the_first_compaction_is_completed_in_the_background() {
    let mut member = Fixture::start(&full_batch(3000));
    let reader = member.machine.reader();
    let expected = member.run(member.storage.hash_kv(0)).unwrap().unwrap();
    member.compact();
    member.flush();
    wait_until(|| !reader.compaction_hashes().is_empty());
    assert_eq!(reader.compaction_hashes(), [expected]);
}

#[test]
fn a_raft_snapshot_is_saved_after_so_many_entries() {
    let mut member = Fixture::start_with(&full_batch(3), 6);
    member.put("the", "sixth entry");
    member.storage.applied(6);
    member.flush();
    assert_eq!(member.metrics.snap_save_total_duration_seconds.count(), 0);
    member.put("the", "seventh entry");
    member.storage.applied(7);
    let metrics = &member.metrics;
    wait_until(|| metrics.snap_save_total_duration_seconds.count() == 1);
    assert_eq!(metrics.snap_save_marshalling_duration_seconds.count(), 1);
    assert_eq!(metrics.snap_fsync_duration_seconds.count(), 1);
    let files = Snapshots::new(Arc::new(RealFs), &member.layout.snap_dir());
    let saved = files.newest().unwrap().expect("the file is there");
    assert_eq!(wal_record(&saved), confirmed(7));
}
