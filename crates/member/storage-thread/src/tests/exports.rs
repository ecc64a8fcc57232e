//! Tests of exports to members and clients.

use retcd_api::error::Code;
use retcd_api::raftpb::Message;
use retcd_peer::SnapshotSource;
use retcd_state_machine::backend::Batch;
use retcd_state_machine::schema::{Bucket, meta};

use super::fixture::{
    Fixture, MemberDir, collect, content_of, content_of_bbolt, converted, full_batch, message,
    state_at, wait_until,
};
use crate::Destination;

#[test]
fn an_exported_database_is_imported_byte_for_byte() {
    let mut member = Fixture::start(&full_batch(40));
    member.put("more", "of it");
    let export = member.export();
    let bytes = export.bytes;
    let file = collect(export.chunks);
    assert_eq!(file.len() as u64, bytes, "the announced length");
    let content = member.content();
    assert_eq!(content_of_bbolt(&file), content);
    assert!(content.values().all(|entries| !entries.is_empty()), "{content:?}");

    let other = MemberDir::new();
    other.receive(5, &file).unwrap();
    assert_eq!(other.metrics.snap_db_save_total_duration_seconds.count(), 1);
    assert_eq!(other.metrics.snap_db_fsync_duration_seconds.count(), 1);
    assert_eq!(other.names(), [converted(5)]);
    let taken = other.importer().take(5).unwrap();
    assert_eq!(content_of(&taken.pin().unwrap()), content);
    assert_eq!(other.names(), ["db", "db-lock"]);
}

#[test]
fn an_empty_bucket_is_exported_too() {
    let member = Fixture::start(&Batch { changes: state_at(1), ..Batch::default() });
    let file = collect(member.export().chunks);
    let names: Vec<_> = content_of_bbolt(&file).into_keys().collect();
    assert_eq!(names, Bucket::ALL.map(Bucket::name));
}

#[test]
fn an_export_has_the_state_of_its_beginning() {
    // Far more than the queue between the threads takes.
    let mut member = Fixture::start(&full_batch(4000));
    let export = member.export();
    let before = member.content();
    for round in 0..20 {
        member.put("later", &round.to_string());
    }
    member.flush();
    member.run(member.storage.defragment()).unwrap().unwrap();
    assert_ne!(member.content(), before);
    assert_eq!(content_of_bbolt(&collect(export.chunks)), before);
}

#[test]
fn the_snapshot_message_agrees_with_the_database() {
    let mut member = Fixture::start(&full_batch(3));
    member.put("not", "flushed yet");
    let asked = message(2, 0);
    let sent = member
        .run(SnapshotSource::open(&member.exporter(), asked.clone(), retcd_peer::Encoding::Bbolt))
        .unwrap();
    let snapshot = sent.message.snapshot.clone().unwrap();
    assert_eq!(Message { snapshot: asked.snapshot.clone(), ..sent.message }, asked);
    let metadata = snapshot.metadata.unwrap();
    assert_eq!((metadata.index, metadata.term), (6, 2));
    assert_eq!(metadata.conf_state.unwrap().voters, [7]);
    let store: serde_json::Value = serde_json::from_slice(&snapshot.data).unwrap();
    let members = &store["Root"]["Children"]["0"]["Children"]["members"]["Children"];
    let attributes = &members["7"]["Children"]["raftAttributes"]["Value"];
    assert_eq!(attributes, r#"{"peerURLs":["http://a:1"]}"#);
    let removed = &store["Root"]["Children"]["0"]["Children"]["removed_members"]["Children"];
    assert_eq!(removed["8"]["Path"], "/0/removed_members/8");

    let queue = &store["WatcherHub"]["EventHistory"]["Queue"];
    assert_eq!(queue["Events"].as_array().unwrap().len() as u64, queue["Capacity"]);

    let file = collect(sent.chunks);
    let content = content_of_bbolt(&file);
    let index = (meta::CONSISTENT_INDEX.to_vec(), 6_u64.to_be_bytes().to_vec());
    assert!(content["meta"].contains(&index), "{content:?}");

    let newer = member.run(SnapshotSource::open(
        &member.exporter(),
        message(7, 0),
        retcd_peer::Encoding::Bbolt,
    ));
    let error = newer.err().expect("nothing is exported").to_string();
    assert!(error.contains("at index 6") && error.contains("index 7"), "{error}");
}

#[test]
fn exports_to_clients_are_limited_and_counted() {
    let member = Fixture::start(&full_batch(4000));
    let open = || member.run(member.exporter().for_client(Destination::Client));
    let served: Vec<_> = (0..16).map(|_| open().unwrap()).collect();
    let refused = open().err().expect("one too many");
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert_eq!(member.export().state.index, 5, "members have places of their own");
    let open_reads = || member.metrics.mvcc_db_open_read_transactions.get();
    wait_until(|| (open_reads() - 16.0).abs() < 0.5);
    drop(served);
    wait_until(|| member.storage.client_exports.available_permits() == 16);
    wait_until(|| open_reads().abs() < 0.5);
    open().unwrap();
}

#[test]
fn nothing_is_exported_before_there_is_a_state() {
    let member = Fixture::start(&Batch::default());
    let error = member
        .run(member.exporter().for_client(Destination::Client))
        .err()
        .expect("nothing is exported");
    assert!(error.message().contains("nothing to export"), "{error}");
}
