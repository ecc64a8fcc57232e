//! Tests of the storage thread on a full disk.

use std::io;
use std::path::PathBuf;

use retcd_api::error::Code;
use retcd_consensus::InitialState;
use retcd_http_server::memory_budget::Use;
use retcd_peer::IncomingSnapshot;
use retcd_state_machine::backend::Backend;
use retcd_state_machine::schema::Bucket;
use retcd_storage::backend::Options;
use retcd_testkit::small_disk;

use super::fixture::{Fixture, MemberDir, bbolt_file, confirmed, feed_some, full_batch, incoming};
use crate::error::Error;
use crate::{Destination, recover};

#[test]
#[ignore = "system tier: needs root"]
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
#[ignore = "system tier: needs root"]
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
#[ignore = "system tier: needs root"]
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
