//! Tests of receiving and converting databases.

use std::io;
use std::sync::Arc;

use retcd_api::raftpb::ConfState;
use retcd_conversion::durable_state;
use retcd_peer::chunks;
use retcd_state_machine::DurableState;
use retcd_state_machine::schema::{Bucket, cluster, meta};

use super::fixture::{MemberDir, bbolt_file, change, content_of, converted, full_batch, voters};
use crate::error::Error;

#[test]
fn a_truncated_database_leaves_no_file() {
    let member_dir = MemberDir::new();
    let file = bbolt_file(&full_batch(2000));
    for at in [0, 1, file.len() / 2, file.len()] {
        let (sender, chunks) = chunks();
        let receiving = member_dir.start_receiving(5, chunks);
        for piece in file[..at].chunks(100_000) {
            sender.blocking_send(piece.to_vec().into()).unwrap();
        }
        // Without an error, or with one.
        if at % 2 == 0 {
            drop(sender);
        } else {
            sender.blocking_fail(io::Error::other("gone"));
        }
        let error = receiving.join().unwrap().unwrap_err();
        assert!(matches!(error, Error::Interrupted(_)), "{error}");
        assert_eq!(member_dir.names(), [""; 0], "at {at}");
    }
}

#[test]
fn a_damaged_database_is_refused_and_leaves_no_file() {
    let member_dir = MemberDir::new();
    let file = bbolt_file(&full_batch(50));
    let refused = |file: &[u8]| {
        let error = member_dir.receive(5, file).unwrap_err();
        assert_eq!(member_dir.names(), [""; 0], "{error}");
        error
    };
    assert!(matches!(refused(b""), Error::Conversion(_)));
    assert!(matches!(refused(&file[..file.len() - 4096]), Error::Conversion(_)));
    let mut torn = file.clone();
    torn[4096 * 3..4096 * 4].fill(0);
    assert!(matches!(refused(&torn), Error::Conversion(_)));

    let with = |bucket, key: &[u8], value: &[u8]| {
        let mut batch = full_batch(2);
        batch.changes.push(change(bucket, key, value));
        refused(&bbolt_file(&batch)).to_string()
    };
    assert!(with(Bucket::Members, b"9", b"no json").contains("bucket members is no member"));
    assert!(with(Bucket::MembersRemoved, b"xyz", b"removed").contains("is no member id"));
    assert!(with(Bucket::Lease, b"l", &[0xff]).contains("is no lease"));
    assert!(with(Bucket::AuthUsers, b"u", &[0xff]).contains("is no user"));
    assert!(with(Bucket::AuthRoles, b"r", &[0xff]).contains("is no role"));
    assert!(with(Bucket::Alarm, &[0xff], b"").contains("is no alarm"));
    assert!(with(Bucket::Cluster, cluster::DOWNGRADE, b"{").contains("is no downgrade"));
    assert!(with(Bucket::Meta, meta::CONF_STATE, b"{").contains("is no Raft membership"));
    assert!(with(Bucket::Meta, meta::CONSISTENT_INDEX, b"short").contains("is no index"));
    assert!(
        with(Bucket::Meta, meta::FINISHED_COMPACT_REVISION, b"short").contains("is no revision")
    );

    let mut batch = full_batch(2);
    batch.records[1].1 = Arc::from([0xff, 0xff]);
    assert!(refused(&bbolt_file(&batch)).to_string().contains("is no key-value message"));
    let mut batch = full_batch(2);
    batch.records[1].1 = batch.records[0].1.clone();
    assert!(refused(&bbolt_file(&batch)).to_string().contains("names another revision"));
}

#[test]
fn a_database_older_than_its_snapshot_is_refused() {
    let member_dir = MemberDir::new();
    let file = bbolt_file(&full_batch(2));
    assert!(matches!(member_dir.receive(6, &file), Err(Error::Old { found: 5, announced: 6 })));
    assert!(matches!(member_dir.receive(0, &file), Err(Error::NoIndex)));
    assert_eq!(member_dir.names(), [""; 0]);
    member_dir.receive(4, &file).unwrap();
}

#[test]
fn term_and_members_come_from_the_snapshot_if_the_database_has_none() {
    let member_dir = MemberDir::new();
    let mut batch = full_batch(2);
    batch.changes.retain(|change| change.key != meta::TERM && change.key != meta::CONF_STATE);
    member_dir.receive(5, &bbolt_file(&batch)).unwrap();
    let taken = member_dir.importer().take(5).unwrap();
    let state = durable_state(&taken.pin().unwrap()).unwrap().unwrap();
    assert_eq!(state, DurableState { index: 5, term: 2, conf_state: voters() });
}

#[test]
fn the_snapshots_members_replace_those_of_a_restored_database() {
    let member_dir = MemberDir::new();
    let mut batch = full_batch(2);
    let before = ConfState { voters: vec![77], ..ConfState::default() };
    let json = retcd_state_machine::schema::conf_state_json(&before);
    batch.changes.retain(|change| change.key != meta::CONF_STATE);
    batch.changes.push(change(Bucket::Meta, meta::CONF_STATE, &json));
    member_dir.receive(5, &bbolt_file(&batch)).unwrap();
    let taken = member_dir.importer().take(5).unwrap();
    let state = durable_state(&taken.pin().unwrap()).unwrap().unwrap();
    assert_eq!(state.conf_state, voters());
}

#[test]
fn databases_may_be_received_at_the_same_time() {
    let member_dir = MemberDir::new();
    let (small, large) = (bbolt_file(&full_batch(10)), bbolt_file(&full_batch(3000)));
    let (slow_sender, slow_chunks) = chunks();
    let slow = member_dir.start_receiving(5, slow_chunks);
    slow_sender.blocking_send(large[..5000].to_vec().into()).unwrap();
    // The same snapshot from another member, and an older one, while the first is on its way.
    member_dir.receive(5, &small).unwrap();
    member_dir.receive(4, &small).unwrap();
    slow_sender.blocking_send(large[5000..].to_vec().into()).unwrap();
    slow_sender.blocking_finish().unwrap();
    slow.join().unwrap().unwrap();
    assert_eq!(member_dir.names(), [converted(4), converted(5)]);
    let taken = member_dir.importer().take(5).unwrap();
    assert_eq!(content_of(&taken.pin().unwrap())["key"].len(), 3000);
    assert_eq!(member_dir.names(), ["db", "db-lock"], "older ones are of no use");
}
