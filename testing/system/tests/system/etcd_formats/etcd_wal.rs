//! Tests with etcd itself: its logs are read record for record, and it continues with ours.
//!
//! Needs etcd 3.7.4.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use prost::Message;
use retcd_api::etcdserverpb::{InternalRaftRequest, Metadata};
use retcd_api::raftpb::{ConfChange, Entry, EntryType, HardState};
use retcd_api::walpb;
use retcd_storage::encryption::Keys;
use retcd_storage::fs::RealFs;
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal::{self, EntryRef, Options, Reader, RecordType, SegmentName, Wal};
use retcd_testkit::{Member, Server, Tool, older_etcd, real_etcd};

#[test]
fn a_log_of_etcd_is_read_record_for_record() {
    let releases = [(real_etcd(), false), (older_etcd(), true)];
    for (dir, encodes_as_we_do) in releases {
        let Some(dir) = dir else { continue };
        test_reading(&Etcd::of(&dir), encodes_as_we_do);
    }
}

fn test_reading(etcd: &Etcd, encodes_as_we_do: bool) {
    let data = tempfile::tempdir().unwrap();
    let mut expected = Vec::new();
    for round in 0..3 {
        let server = etcd.start(data.path(), &[]);
        for i in 0..10 {
            let (key, value) = (format!("key-{round}-{i}"), format!("value {i}"));
            server.put(&key, &value);
            expected.push((key.into_bytes(), value.into_bytes()));
        }
    }
    let dir = data.path().join("member/wal");
    let replayed = wal::read(&RealFs, &dir, &walpb::Snapshot::default(), &Keys::default()).unwrap();
    let metadata = Metadata::decode(replayed.metadata.clone()).unwrap();
    assert!(metadata.node_id != 0 && metadata.cluster_id != 0, "{metadata:?}");
    assert_eq!(replayed.hard_state.vote, metadata.node_id);
    assert!(replayed.hard_state.term > 3, "one election in each round");
    assert_eq!(puts(&replayed.entries), expected);
    assert_contiguous(&replayed.entries, 1);

    let first = &replayed.entries[0];
    assert_eq!(first.r#type(), EntryType::EntryConfChange);
    let change = ConfChange::decode(first.data.clone()).unwrap();
    assert_eq!(change.node_id, metadata.node_id);
    assert!(std::str::from_utf8(&change.context).unwrap().contains("\"peerURLs\""));

    // The same records come out as bytes that are the same: what we write is what etcd before 3.7 wrote. Since then it leaves out
    // the type of ordinary entries, which is zero.
    if !encodes_as_we_do {
        return;
    }
    let copy = data.path().join("copy");
    rewrite(&dir, &copy);
    let original = std::fs::read(dir.join(FIRST_SEGMENT)).unwrap();
    let copied = std::fs::read(copy.join(FIRST_SEGMENT)).unwrap();
    assert_eq!(original.len(), copied.len());
    let difference = original.iter().zip(&copied).position(|(a, b)| a != b);
    assert_eq!(difference, None, "first byte that differs");
}

#[test]
fn snapshots_of_etcd_are_found_and_the_log_is_read_from_there() {
    let Some(etcd) = Etcd::find() else { return };
    let data = tempfile::tempdir().unwrap();
    for round in 0..2 {
        let server = etcd.start(data.path(), &["--snapshot-count=10"]);
        for i in 0..40 {
            server.put(&format!("key-{round}-{i}"), "value");
        }
    }
    let dir = data.path().join("member/wal");
    let valid = wal::valid_snapshots(&RealFs, &dir, 0).unwrap();
    assert!(valid.len() > 4, "{valid:?}");
    let snapshots = Snapshots::new(Arc::new(RealFs), &data.path().join("member/snap"));
    let newest = snapshots.load_newest(&valid).unwrap().unwrap();
    let metadata = newest.metadata.unwrap();
    let conf_state = metadata.conf_state.unwrap();
    assert_eq!(conf_state.voters.len(), 1);
    assert!(newest.data.starts_with(b"{\"Root\""), "the membership of the v2 store");

    let from = walpb::Snapshot { index: metadata.index, term: metadata.term, conf_state: None };
    let replayed = wal::read(&RealFs, &dir, &from, &Keys::default()).unwrap();
    assert_eq!(replayed.hard_state.vote, conf_state.voters[0]);
    assert_contiguous(&replayed.entries, metadata.index + 1);
    assert!(replayed.entries.len() <= 20, "{}", replayed.entries.len());
}

/// etcd goes on with a log that we wrote to: formats are the same in both directions.
#[test]
fn etcd_continues_a_log_that_we_opened() {
    let Some(etcd) = Etcd::find() else { return };
    let data = tempfile::tempdir().unwrap();
    let server = etcd.start(data.path(), &[]);
    server.put("before", "1");
    drop(server);
    let dir = data.path().join("member/wal");
    let from = walpb::Snapshot::default();
    let (mut wal, replayed) = Wal::open(Arc::new(RealFs), &dir, &from, Options::default()).unwrap();
    // A new term, as a member writes that saw an election it did not win.
    let mut state = replayed.hard_state;
    // Separators and padding precede it. The records of the two votes differ by 8 bytes, so both sizes of padding frames occur.
    for vote in [0, 0, 1 << 56] {
        state.term += 1;
        wal.append(Some(&HardState { vote, ..state }), std::iter::empty()).unwrap();
        if let Some(mut write) = wal.begin_block_write() {
            write.run();
            wal.end_block_write(write).unwrap();
        }
        wal.separate();
    }
    state.term += 5;
    wal.append(Some(&state), std::iter::empty()).unwrap();
    wal.flush(true).unwrap();
    drop(wal);

    let server = etcd.start(data.path(), &[]);
    assert_eq!(server.get("before"), "before\n1\n");
    server.put("after", "2");
    drop(server);
    let replayed = wal::read(&RealFs, &dir, &from, &Keys::default()).unwrap();
    assert!(replayed.hard_state.term > state.term);
    let keys: Vec<_> = puts(&replayed.entries).into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys, [b"before".to_vec(), b"after".to_vec()]);
}

#[test]
fn a_segment_that_etcd_has_open_is_not_opened_for_writing() {
    let Some(etcd) = Etcd::find() else { return };
    let data = tempfile::tempdir().unwrap();
    let server = etcd.start(data.path(), &[]);
    server.put("key", "value");
    let dir = data.path().join("member/wal");
    let from = walpb::Snapshot::default();
    let error = Wal::open(Arc::new(RealFs), &dir, &from, Options::default()).unwrap_err();
    assert!(matches!(error, wal::Error::Locked { .. }), "{error}");
    drop(server);
    Wal::open(Arc::new(RealFs), &dir, &from, Options::default()).unwrap();
}

const FIRST_SEGMENT: &str = "0000000000000000-0000000000000000.wal";

/// Writes all records of a log of one segment again, in their order.
fn rewrite(from: &Path, to: &Path) {
    let mut reader = Reader::open(&RealFs, from).unwrap();
    let mut wal: Option<Wal> = None;
    let mut is_behind_header = false;
    while let Some(item) = reader.next_item().unwrap() {
        assert!(SegmentName::parse(item.file.file_name().unwrap().to_str().unwrap()).is_some());
        match item.kind {
            RecordType::Crc => assert_eq!((item.crc, item.offset), (0, 0)),
            RecordType::Metadata => {
                let options = Options::default();
                wal = Some(Wal::create(Arc::new(RealFs), to, &item.data, options).unwrap());
            }
            RecordType::Snapshot if !is_behind_header => is_behind_header = true,
            RecordType::Snapshot => {
                wal.as_mut().unwrap().save_snapshot(&item.snapshot().unwrap()).unwrap();
            }
            RecordType::Entry => {
                let entry = item.entry(&Keys::default()).unwrap();
                let entries = std::iter::once(EntryRef::from(&entry));
                wal.as_mut().unwrap().append(None, entries).unwrap();
            }
            RecordType::State => {
                let state = item.hard_state().unwrap();
                wal.as_mut().unwrap().append(Some(&state), std::iter::empty()).unwrap();
            }
        }
    }
    assert_eq!(reader.torn_tail(), None);
    wal.unwrap().flush(true).unwrap();
}

/// Keys and values of all puts, in order.
///
/// Up to 3.5 etcd writes member attributes and cluster version as requests of the v2 store; all else decodes.
fn puts(entries: &[Entry]) -> Vec<(Vec<u8>, Vec<u8>)> {
    entries
        .iter()
        .filter(|entry| entry.r#type() == EntryType::EntryNormal && !entry.data.is_empty())
        .filter_map(|entry| match InternalRaftRequest::decode(entry.data.clone()) {
            Ok(request) => request.put,
            Err(error) => {
                let is_v2 = entry.data.windows(3).any(|bytes| bytes == b"/0/");
                assert!(is_v2, "entry {}: {error}", entry.index);
                None
            }
        })
        .map(|put| (put.key.to_vec(), put.value.to_vec()))
        .collect()
}

fn assert_contiguous(entries: &[Entry], first: u64) {
    for (index, entry) in (first..).zip(entries) {
        assert_eq!(entry.index, index);
    }
}

/// A real etcd, where there is one.
struct Etcd {
    etcd: PathBuf,
    etcdctl: PathBuf,
}

impl Etcd {
    fn find() -> Option<Self> {
        real_etcd().map(|dir| Etcd::of(&dir))
    }

    fn of(dir: &Path) -> Self {
        Etcd { etcd: dir.join("etcd"), etcdctl: dir.join("etcdctl") }
    }

    fn start(&self, data: &Path, flags: &[&str]) -> Running {
        let member = Member::start_as(Server::new("m").with_data_dir(data), &self.etcd, flags);
        Running { etcdctl: Tool::new(&self.etcdctl, &member.endpoint()), _member: member }
    }
}

/// Killed on drop.
struct Running {
    etcdctl: Tool,
    _member: Member,
}

impl Running {
    fn put(&self, key: &str, value: &str) {
        assert_eq!(self.etcdctl.expect(&["put", key, value]), "OK\n");
    }

    fn get(&self, key: &str) -> String {
        self.etcdctl.expect(&["get", key])
    }
}
