//! Tests of the storage thread: exports, imports, installation of received databases, and recovery after a crash.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use prost::Message as _;
use retcd_api::error::Code;
use retcd_api::raftpb::{ConfState, Entry, Message, Snapshot, SnapshotMetadata};
use retcd_api::{etcdserverpb as pb, walpb};
use retcd_bbolt::{Database, PageSize, Writer};
use retcd_config::FeatureGates;
use retcd_consensus::InitialState;
use retcd_conversion::durable_state;
use retcd_http_server::memory_budget::{MemoryBudget, Use};
use retcd_peer::{IncomingSnapshot, SnapshotSource, chunks};
use retcd_replica::start::wal_record;
use retcd_state_machine::backend::{Backend, Batch, Change, Encoded, Failure};
use retcd_state_machine::cluster::Member;
use retcd_state_machine::mvcc::{KeyValue, RecordKey, Revision};
use retcd_state_machine::schema::{Bucket, cluster, meta};
use retcd_state_machine::{DurableState, StateMachine};
use retcd_storage::backend::{LmdbBackend, Options, Pinned};
use retcd_storage::data_dir::{DataDir, Layout};
use retcd_storage::fs::RealFs;
use retcd_storage::snapshot::Snapshots;
use retcd_telemetry::metrics::Metrics;
use retcd_testkit::small_disk;
use tempfile::TempDir;

use super::error::Error;
use super::*;
use crate::damage;
use crate::disk_space::DiskSpace;

/// All entries of a database, by bucket.
type Content = BTreeMap<&'static str, Vec<(Vec<u8>, Vec<u8>)>>;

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
fn roles_are_pending_metadata_but_keys_are_not() {
    let mut member = Fixture::start(&full_batch(1));
    let reader = member.machine.reader();
    member.put("a", "1");
    member.flush();
    member.put("a", "2");
    assert!(!reader.has_pending_metadata());
    let role = pb::AuthRoleAddRequest { name: "reader".into() };
    member.apply(&pb::InternalRaftRequest { auth_role_add: Some(role), ..Default::default() });
    assert!(reader.has_pending_metadata());
    member.flush();
    assert!(!reader.has_pending_metadata());
}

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
fn the_log_is_kept_for_members_but_not_for_clients() {
    let member = Fixture::start(&full_batch(4000));
    let exports = member.storage.exports();
    let for_client = member.run(member.exporter().for_client(Destination::Client)).unwrap();
    assert_eq!(exports.lowest_index(), None);
    drop(for_client);
    let export = member.export();
    assert_eq!(exports.lowest_index(), Some(5));
    collect(export.chunks);
    wait_until(|| exports.to_members.available_permits() == 16);
    assert_eq!(exports.lowest_index(), Some(5), "the member has not asked for more yet");

    let broken = Fixture::start(&full_batch(4000));
    drop(broken.export());
    wait_until(|| broken.storage.exports().lowest_index().is_none());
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
    wait_until(|| member.storage.exports().to_clients.available_permits() == 16);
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

#[test]
fn a_full_disk_delays_commits_and_nothing_is_lost() {
    small_disk(64, |dir| {
        let mut member = Fixture::start(&full_batch(1000));
        member.flush();
        member.storage.disk_space().check().unwrap();
        let filler = fill(dir);
        // The reserve lasts for what was accepted before, and then changes wait in memory.
        let value = "v".repeat(1 << 20);
        for number in 0..30 {
            member.put(&format!("large {number}"), &value);
        }
        let read = member.run(member.storage.hash()).unwrap_err();
        assert_eq!(read.code(), Code::ResourceExhausted, "{read}");
        assert!(member.storage.disk_space().check().is_err());
        assert!(member.storage.memory().held(Use::Unwritten) > 1 << 20);
        let refused = member.run(member.storage.defragment()).unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
        assert!(
            member.run(member.exporter().for_client(Destination::Client)).is_ok(),
            "an older state"
        );

        std::fs::remove_file(filler).unwrap();
        member.run(member.storage.hash()).unwrap().unwrap();
        member.storage.disk_space().check().unwrap();
        assert_eq!(member.storage.memory().held(Use::Unwritten), 0);
        assert_eq!(member.content()["key"].len(), 1030);
        let layout = member.layout.clone();
        let _dir = member.stop();
        let restarted =
            recover(&layout, Options::default(), &confirmed(0), &InitialState::default()).unwrap();
        assert_eq!(restarted.count(Bucket::Key).unwrap(), 1030);
    });
}

#[test]
fn a_compaction_on_a_full_disk_makes_space() {
    small_disk(96, |dir| {
        let mut member = Fixture::start(&full_batch(2));
        let value = "v".repeat(1 << 20);
        for _ in 0..20 {
            member.put("key", &value);
        }
        member.flush();
        fill(dir);
        for _ in 0..6 {
            member.put("key", &value);
        }
        member.flush();
        assert!(member.storage.disk_space().check().is_err());
        member.compact();
        member.storage.flush_soon();
        let revision = member.machine.reader().revision();
        member.run(member.storage.compacted(revision)).unwrap();
        member.flush();
        member.storage.disk_space().check().unwrap();
    });
}

#[test]
fn a_database_without_space_is_refused_and_leaves_no_file() {
    small_disk(16, |_| {
        let member_dir = MemberDir::new();
        let file = bbolt_file(&full_batch(20_000));
        let bytes = Some(file.len() as u64);
        let announced = IncomingSnapshot { bytes, ..incoming(5, feed_some(&file)) };
        let error = member_dir.importer().receive_blocking(announced).unwrap_err();
        assert!(matches!(error, Error::DiskFull { .. }), "{error}");
        let error = member_dir.importer().receive_blocking(incoming(5, feed_some(&file)));
        let error = error.unwrap_err();
        assert!(error.is_shortage(), "{error}");
        assert_eq!(member_dir.names(), [""; 0]);
    });
}

/// Fills a disk up. The database's reserve is not touched.
fn fill(dir: &std::path::Path) -> PathBuf {
    let path = dir.join("filler");
    let mut file = std::fs::File::create(&path).unwrap();
    while io::Write::write_all(&mut file, &[7; 4096]).is_ok() {}
    path
}

/// Exports and imports 200 MB within 32 MB of memory.
#[test]
#[ignore = "writes 600 MB; for a release build"]
fn memory_does_not_grow_with_the_database() {
    const RECORDS: i64 = 200_000;
    const GROWTH_MAX_BYTES: u64 = 32 << 20;
    let mut member = Fixture::start(&full_batch(1));
    let value = vec![b'v'; 1000];
    for start in (3..RECORDS).step_by(10_000) {
        let records = (start..(start + 10_000).min(RECORDS)).map(|main| record(main, &value));
        let batch = Batch { records: records.collect(), ..Batch::default() };
        member.backend.commit(&batch).unwrap();
    }
    member.backend.trim_resident().unwrap();
    member.put("forces", "a flush");
    drop(member.run(member.storage.pin()));
    let member_dir = MemberDir::new();
    let before = reset_peak_bytes();
    let export = member.export();
    let bytes = export.bytes;
    member_dir.importer().receive_blocking(incoming(6, export.chunks)).unwrap();
    let peak = peak_bytes();
    println!("{bytes} bytes exported and imported, {before} bytes resident before, {peak} at most");
    assert!(bytes > 200_000_000);
    assert!(peak < before + GROWTH_MAX_BYTES, "{peak} after {before}");
    let taken = member_dir.importer().take(6).unwrap();
    assert_eq!(taken.count(Bucket::Key).unwrap(), member.backend.count(Bucket::Key).unwrap());
}

/// Resets the process's peak of resident memory, and returns the present value.
fn reset_peak_bytes() -> u64 {
    std::fs::write("/proc/self/clear_refs", "5").unwrap();
    peak_bytes()
}

fn peak_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
}

/// A state machine with its storage thread, without a node.
struct Fixture {
    dir: TempDir,
    layout: Layout,
    machine: StateMachine,
    backend: Arc<LmdbBackend>,
    storage: StorageHandle,
    metrics: Arc<Metrics>,
    thread: Option<JoinHandle<Result<(), Failure>>>,
    runtime: tokio::runtime::Runtime,
}

impl Fixture {
    /// With `batch` in the database.
    fn start(batch: &Batch) -> Self {
        Self::start_with(batch, u64::MAX / 2)
    }

    /// The same, with a Raft snapshot after so many applied entries.
    fn start_with(batch: &Batch, snapshot_entries: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path(), None);
        let data_dir = DataDir::open(layout.clone()).unwrap();
        // Values take as much room as they have.
        let options = Options { compresses: false, ..Options::default() };
        let backend = Arc::new(LmdbBackend::open(&layout.backend_path(), options).unwrap());
        backend.commit(batch).unwrap();
        let machine = StateMachine::open(backend.clone(), retcd_state_machine::Config::default());
        let machine = machine.unwrap();
        let (storage, requests) = channel(DiskSpace::default(), memory());
        let metrics = metrics();
        let inputs = Inputs {
            member_id: 0,
            reader: machine.reader(),
            metrics: metrics.clone(),
            backend: backend.clone(),
            snapshots: Snapshots::new(Arc::new(RealFs), &layout.snap_dir()),
            snapshot_index: 0,
            log_bytes: 0,
            importer: Importer::new(&layout, Options::default(), metrics.clone(), memory()),
            settings: Settings {
                flush: FlushPolicy {
                    interval: Duration::from_secs(3600),
                    interval_max: Duration::from_secs(3600),
                },
                compaction_records: 1000,
                compaction_pause: Duration::ZERO,
                snapshot_entries,
                wal_files_max: 0,
                log_bytes: None,
                snapshots_max: 0,
            },
            encryption: Arc::default(),
            data_dir,
        };
        let storage_loop = StorageLoop::new(inputs, requests, |_| {});
        let thread = std::thread::spawn(move || storage_loop.run());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        Fixture { dir, layout, machine, backend, storage, metrics, thread: Some(thread), runtime }
    }

    fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, future).await.unwrap() })
    }

    fn exporter(&self) -> Exporter {
        Exporter::new(self.storage.clone(), self.metrics.clone(), damage::Reporter::default())
    }

    fn export(&self) -> Export {
        self.run(self.exporter().for_member(retcd_peer::Encoding::Bbolt)).unwrap()
    }

    fn put(&mut self, key: &str, value: &str) {
        let put = pb::PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..Default::default()
        };
        self.apply(&pb::InternalRaftRequest { put: Some(put), ..Default::default() });
    }

    /// Compacts all history.
    fn compact(&mut self) {
        let revision = self.machine.reader().revision();
        let compaction = pb::CompactionRequest { revision, ..Default::default() };
        self.apply(&pb::InternalRaftRequest { compaction: Some(compaction), ..Default::default() });
    }

    fn apply(&mut self, request: &pb::InternalRaftRequest) {
        let index = self.machine.applied_index() + 1;
        let entry =
            Entry { index, term: 2, data: request.encode_to_vec().into(), ..Entry::default() };
        self.machine.apply(&[entry], |_| false, Duration::ZERO, &mut Vec::new()).unwrap();
    }

    fn flush(&self) {
        drop(self.run(self.storage.pin()).unwrap().unwrap());
    }

    /// The database's content, after a flush.
    fn content(&self) -> Content {
        self.flush();
        content_of(&self.backend.pin().unwrap())
    }

    fn wait_for_end(mut self) {
        let thread = self.thread.take().unwrap();
        wait_until(|| thread.is_finished());
        thread.join().unwrap().unwrap();
    }

    /// Ends the storage thread after a last flush, and lets go of the database.
    fn stop(mut self) -> impl Drop {
        self.storage.stop();
        self.thread.take().unwrap().join().unwrap().unwrap();
        let Fixture { dir, .. } = self;
        dir
    }
}

/// The directory of a member that does not run.
struct MemberDir {
    _dir: TempDir,
    layout: Layout,
    metrics: Arc<Metrics>,
}

impl MemberDir {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path(), None);
        std::fs::create_dir_all(layout.snap_dir()).unwrap();
        MemberDir { _dir: dir, layout, metrics: metrics() }
    }

    fn layout(&self) -> &Layout {
        &self.layout
    }

    fn dir(&self) -> PathBuf {
        self.layout.snap_dir()
    }

    fn importer(&self) -> Importer {
        Importer::new(&self.layout, Options::default(), self.metrics.clone(), memory())
    }

    fn own(&self, batch: &Batch) {
        let own = LmdbBackend::open(&self.layout.backend_path(), Options::default()).unwrap();
        own.commit(batch).unwrap();
    }

    fn receive(&self, index: u64, file: &[u8]) -> Result<(), Error> {
        self.importer().receive_blocking(incoming(index, feed(file)))
    }

    fn start_receiving(
        &self,
        index: u64,
        chunks: retcd_peer::Chunks,
    ) -> JoinHandle<Result<(), Error>> {
        let importer = self.importer();
        std::thread::spawn(move || importer.receive_blocking(incoming(index, chunks)))
    }

    fn names(&self) -> Vec<String> {
        let names = std::fs::read_dir(self.dir()).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn copy_of(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.dir().join(name)).unwrap()
    }
}

fn memory() -> Arc<MemoryBudget> {
    Arc::new(MemoryBudget::new(1 << 30))
}

fn metrics() -> Arc<Metrics> {
    Arc::new(Metrics::new(false, &FeatureGates::default()))
}

const TIMEOUT: Duration = Duration::from_secs(120);

fn wait_until(is_so: impl Fn() -> bool) {
    let deadline = std::time::Instant::now() + TIMEOUT;
    while !is_so() {
        assert!(std::time::Instant::now() < deadline, "waited for too long");
        std::thread::sleep(Duration::from_millis(2));
    }
}

fn converted(index: u64) -> String {
    format!("{index:016x}.snap.lmdb")
}

fn confirmed(index: u64) -> walpb::Snapshot {
    walpb::Snapshot { index, term: 2, conf_state: Some(voters()) }
}

fn voters() -> ConfState {
    ConfState { voters: vec![7], ..ConfState::default() }
}

fn message(index: u64, to: u64) -> Message {
    let metadata = SnapshotMetadata { conf_state: Some(voters()), index, term: 2 };
    let snapshot = Snapshot { metadata: Some(metadata), ..Snapshot::default() };
    Message { snapshot: Some(snapshot), to, term: 2, ..Message::default() }
}

fn incoming(index: u64, chunks: retcd_peer::Chunks) -> IncomingSnapshot {
    IncomingSnapshot { message: message(index, 1), bytes: None, chunks }
}

/// Sends a complete file in pieces, as a connection does.
fn feed(file: &[u8]) -> retcd_peer::Chunks {
    let (sender, chunks) = chunks();
    let file = file.to_vec();
    std::thread::spawn(move || {
        for piece in file.chunks(100_000) {
            sender.blocking_send(piece.to_vec().into()).unwrap();
        }
        sender.blocking_finish().unwrap();
    });
    chunks
}

/// The same for a receiver that may end early.
fn feed_some(file: &[u8]) -> retcd_peer::Chunks {
    let (sender, chunks) = chunks();
    let file = file.to_vec();
    std::thread::spawn(move || {
        let mut pieces = file.chunks(100_000);
        if pieces.all(|piece| sender.blocking_send(piece.to_vec().into()).is_ok()) {
            let _ = sender.blocking_finish();
        }
    });
    chunks
}

fn collect(mut chunks: retcd_peer::Chunks) -> Vec<u8> {
    let mut file = Vec::new();
    while let Some(piece) = chunks.blocking_next().unwrap() {
        file.extend_from_slice(&piece);
    }
    file
}

/// The state at index 5, term 2: something in every bucket, and so many records of 600 bytes.
fn full_batch(records: i64) -> Batch {
    at_index(5, records)
}

fn at_index(index: u64, records: i64) -> Batch {
    let member = Member { id: 7, peer_urls: vec!["http://a:1".into()], ..Member::default() };
    // Of no kind: the others refuse writes.
    let alarm = pb::AlarmMember { member_id: 7, alarm: pb::AlarmType::None.into() };
    let lease = retcd_api::leasepb::Lease { id: 3, ttl: 60, remaining_ttl: 0 };
    let long_name = vec![b'x'; 1000];
    let mut changes = state_at(index);
    changes.extend([
        change(Bucket::Alarm, &alarm.encode_to_vec(), b""),
        change(Bucket::Auth, b"authEnabled", &[0]),
        change(Bucket::AuthRoles, b"root", b""),
        change(Bucket::AuthUsers, b"root", b""),
        change(Bucket::AuthUsers, &long_name, b""),
        change(Bucket::Cluster, cluster::VERSION, b"3.7.0"),
        change(Bucket::Lease, &3_u64.to_be_bytes(), &lease.encode_to_vec()),
        change(Bucket::Members, b"7", &member.to_json()),
        change(Bucket::MembersRemoved, b"8", b"removed"),
        change(Bucket::Meta, meta::STORAGE_VERSION, b"3.7.0"),
    ]);
    let records = (2..2 + records).map(|main| record(main, &[b'v'; 600]));
    Batch { records: records.collect(), changes, ..Batch::default() }
}

fn record(main: i64, value: &[u8]) -> (RecordKey, Encoded) {
    let key = format!("key {main}").into_bytes();
    let revisions = KeyValue { create_revision: main, mod_revision: main, ..KeyValue::default() };
    let kv = KeyValue { key: &key, value, version: 1, ..revisions };
    (RecordKey::new(Revision::new(main, 0), false), kv.to_encoded(&mut Vec::new()))
}

fn state_at(index: u64) -> Vec<Change> {
    vec![
        change(Bucket::Meta, meta::CONSISTENT_INDEX, &index.to_be_bytes()),
        change(Bucket::Meta, meta::TERM, &2_u64.to_be_bytes()),
        change(Bucket::Meta, meta::CONF_STATE, br#"{"voters":[7],"auto_leave":false}"#),
    ]
}

fn change(bucket: Bucket, key: &[u8], value: &[u8]) -> Change {
    Change { bucket, key: key.to_vec(), value: Some(value.to_vec()) }
}

/// The file that another member with this content sends.
fn bbolt_file(batch: &Batch) -> Vec<u8> {
    let mut buckets: BTreeMap<&str, BTreeMap<Vec<u8>, Vec<u8>>> =
        Bucket::ALL.map(|bucket| (bucket.name(), BTreeMap::new())).into();
    for (key, value) in &batch.records {
        let records = buckets.get_mut("key").unwrap();
        records.insert(key.as_bytes().to_vec(), value.to_vec());
    }
    for Change { bucket, key, value } in &batch.changes {
        buckets.get_mut(bucket.name()).unwrap().insert(key.clone(), value.clone().unwrap());
    }
    let mut file = io::Cursor::new(Vec::new());
    let mut writer = Writer::new(&mut file, PageSize::DEFAULT).unwrap();
    for (name, entries) in &buckets {
        writer.bucket(name.as_bytes()).unwrap();
        for (key, value) in entries {
            writer.put(key, value).unwrap();
        }
    }
    writer.finish().unwrap();
    file.into_inner()
}

fn content_of_bbolt(file: &[u8]) -> Content {
    let database = Database::open(file).unwrap();
    let mut content = Content::new();
    let mut buckets = database.buckets();
    while let Some(bucket) = buckets.next().unwrap() {
        let known = Bucket::ALL.into_iter().find(|known| known.name().as_bytes() == bucket.name());
        let found = content.entry(known.unwrap().name()).or_default();
        let mut entries = database.entries(&bucket);
        while let Some((key, value)) = entries.next().unwrap() {
            found.push((key.to_vec(), value.to_vec()));
        }
    }
    content
}

fn content_of(state: &Pinned) -> Content {
    let entries = |bucket: Bucket| {
        let mut found = Vec::new();
        let visit = &mut |key: &[u8], value: &[u8]| {
            found.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        };
        state.scan(bucket, &[], visit).unwrap();
        (bucket.name(), found)
    };
    Bucket::ALL.map(entries).into()
}
