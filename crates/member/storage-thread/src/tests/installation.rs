//! Tests of the installation of received databases, while the member runs and after a crash.

use retcd_api::walpb;
use retcd_consensus::InitialState;
use retcd_state_machine::backend::{Backend, Failure};
use retcd_state_machine::schema::Bucket;
use retcd_storage::backend::Options;

use super::fixture::{
    Fixture, MemberDir, at_index, bbolt_file, collect, confirmed, content_of, content_of_bbolt,
    converted, feed, full_batch, incoming, memory, metrics,
};
use crate::{Importer, recover};

#[test]
fn a_start_installs_a_database_that_etcd_had_received() {
    let member_dir = MemberDir::new();
    std::fs::write(member_dir.dir().join("db"), bbolt_file(&full_batch(3))).unwrap();
    let received = member_dir.dir().join(format!("{:016x}.snap.db", 9));
    std::fs::write(received, bbolt_file(&at_index(9, 10))).unwrap();
    let taken =
        recover(member_dir.layout(), Options::default(), &confirmed(9), &InitialState::default())
            .unwrap();
    assert_eq!(content_of(&taken.pin().unwrap())["key"].len(), 10);
    assert!(member_dir.names().contains(&"db.bbolt".to_owned()));
}

#[test]
fn a_start_installs_the_received_database_that_the_log_confirms() {
    let member_dir = MemberDir::new();
    member_dir.own(&full_batch(3));
    member_dir.receive(5, &bbolt_file(&at_index(9, 10))).unwrap();
    let kept = member_dir.copy_of(&converted(5));
    // Files that a crash may leave.
    for name in ["tmp.3.snap.db", "tmp.4.snap.lmdb", "tmp.4.snap.lmdb-lock", "db.tmp.create.0"] {
        std::fs::write(member_dir.dir().join(name), b"half a file").unwrap();
    }
    std::fs::write(member_dir.dir().join(format!("{}-lock", converted(5))), b"old").unwrap();

    // Not confirmed: the member's database is as new as the log's snapshot.
    let before = content_of(
        &recover(member_dir.layout(), Options::default(), &confirmed(5), &InitialState::default())
            .unwrap()
            .pin()
            .unwrap(),
    );
    assert_eq!(before["key"].len(), 3);
    assert_eq!(member_dir.names(), ["db", "db-lock"]);

    // Confirmed.
    std::fs::write(member_dir.dir().join(converted(9)), &kept).unwrap();
    let taken =
        recover(member_dir.layout(), Options::default(), &confirmed(9), &InitialState::default())
            .unwrap();
    assert_eq!(content_of(&taken.pin().unwrap())["key"].len(), 10);
    assert_eq!(member_dir.names(), ["db", "db-lock"]);
    drop(taken);

    // After a crash that came after the installation.
    let again =
        recover(member_dir.layout(), Options::default(), &confirmed(9), &InitialState::default())
            .unwrap();
    assert_eq!(content_of(&again.pin().unwrap())["key"].len(), 10);
}

#[test]
fn a_start_without_the_confirmed_database_names_both_indexes() {
    let member_dir = MemberDir::new();
    member_dir.own(&full_batch(3));
    member_dir.receive(7, &bbolt_file(&at_index(7, 3))).unwrap();
    let error = recover(
        member_dir.layout(),
        Options::default(),
        &confirmed(1234),
        &InitialState::default(),
    )
    .unwrap_err()
    .to_string();
    assert!(error.contains("index 5,") && error.contains("index 1234,"), "{error}");
    assert!(member_dir.names().contains(&converted(7)), "an error removes nothing");
    assert_eq!(
        recover(member_dir.layout(), Options::default(), &confirmed(5), &InitialState::default())
            .unwrap()
            .count(Bucket::Key)
            .unwrap(),
        3
    );

    let new = MemberDir::new();
    let empty = recover(
        new.layout(),
        Options::default(),
        &walpb::Snapshot::default(),
        &InitialState::default(),
    )
    .unwrap();
    assert_eq!(empty.count(Bucket::Key).unwrap(), 0);
}

#[test]
fn the_storage_thread_continues_with_the_received_database() {
    let mut member = Fixture::start(&full_batch(4000));
    let old_content = member.content();
    let old_export = member.export();
    member.put("dropped", "with the old state");
    let importer = Importer::new(&member.layout, Options::default(), metrics(), memory());
    let file = bbolt_file(&at_index(50, 7));
    importer.receive_blocking(incoming(50, feed(&file))).unwrap();
    let machine = &mut member.machine;
    member
        .storage
        .install(50, |backend| {
            member.backend = backend.clone();
            machine.install(backend)
        })
        .unwrap();
    assert_eq!(member.machine.applied_index(), 50);
    assert_eq!(content_of_bbolt(&collect(old_export.chunks)), old_content);

    member.put("new", "after it");
    let export = member.export();
    assert_eq!(export.state.index, 51);
    let content = content_of_bbolt(&collect(export.chunks));
    assert_eq!(content["key"].len(), 8);
    assert_eq!(content, member.content());
    let layout = member.layout.clone();
    let _dir = member.stop();
    let restarted =
        recover(&layout, Options::default(), &confirmed(50), &InitialState::default()).unwrap();
    assert_eq!(content_of(&restarted.pin().unwrap()), content);
}

#[test]
fn an_install_that_fails_ends_the_storage_thread() {
    let member = Fixture::start(&full_batch(3));
    let error = member.storage.install(50, |_| Ok(())).unwrap_err().to_string();
    assert!(error.contains("0000000000000032.snap.lmdb"), "{error}");
    assert!(member.storage.install(50, |_| Ok(())).is_err());
    member.wait_for_end();

    let member = Fixture::start(&full_batch(3));
    let importer = Importer::new(&member.layout, Options::default(), metrics(), memory());
    importer.receive_blocking(incoming(50, feed(&bbolt_file(&at_index(50, 7))))).unwrap();
    let error = member.storage.install(50, |_| Err(Failure::new("no memory"))).unwrap_err();
    assert!(error.to_string().contains("no memory"));
    member.wait_for_end();
}
