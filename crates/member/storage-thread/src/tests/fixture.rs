//! A running storage thread, a data directory, and databases for the tests.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use prost::Message as _;
use retcd_api::raftpb::{ConfState, Entry, Message, Snapshot, SnapshotMetadata};
use retcd_api::{etcdserverpb as pb, walpb};
use retcd_bbolt::{Database, PageSize, Writer};
use retcd_config::FeatureGates;
use retcd_http_server::memory_budget::MemoryBudget;
use retcd_peer::{IncomingSnapshot, chunks};
use retcd_state_machine::StateMachine;
use retcd_state_machine::backend::{Backend, Batch, Change, Encoded, Failure};
use retcd_state_machine::cluster::Member;
use retcd_state_machine::mvcc::{KeyValue, RecordKey, Revision};
use retcd_state_machine::schema::{Bucket, cluster, meta};
use retcd_storage::backend::{LmdbBackend, Options, Pinned};
use retcd_storage::data_dir::{DataDir, Layout};
use retcd_storage::fs::RealFs;
use retcd_storage::snapshot::Snapshots;
use retcd_telemetry::metrics::Metrics;
use tempfile::TempDir;

use crate::disk_space::DiskSpace;
use crate::error::Error;
use crate::{
    Export, Exporter, Importer, Inputs, Settings, StorageHandle, StorageLoop, channel, damage,
};

/// All entries of a database, by bucket.
type Content = BTreeMap<&'static str, Vec<(Vec<u8>, Vec<u8>)>>;

/// A state machine with its storage thread, without a node.
pub(super) struct Fixture {
    pub(super) dir: TempDir,
    pub(super) layout: Layout,
    pub(super) machine: StateMachine,
    pub(super) backend: Arc<LmdbBackend>,
    pub(super) storage: StorageHandle,
    pub(super) metrics: Arc<Metrics>,
    pub(super) thread: Option<JoinHandle<Result<(), Failure>>>,
    pub(super) runtime: tokio::runtime::Runtime,
}

impl Fixture {
    /// With `batch` in the database.
    pub(super) fn start(batch: &Batch) -> Self {
        Self::start_with(batch, u64::MAX / 2)
    }

    /// The same, with a Raft snapshot after so many applied entries.
    pub(super) fn start_with(batch: &Batch, snapshot_entries: u64) -> Self {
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
                flush_interval: Duration::from_secs(3600),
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

    pub(super) fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, future).await.unwrap() })
    }

    pub(super) fn exporter(&self) -> Exporter {
        Exporter::new(self.storage.clone(), self.metrics.clone(), damage::Reporter::default())
    }

    pub(super) fn export(&self) -> Export {
        self.run(self.exporter().for_member(retcd_peer::Encoding::Bbolt)).unwrap()
    }

    pub(super) fn put(&mut self, key: &str, value: &str) {
        let put = pb::PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..Default::default()
        };
        self.apply(&pb::InternalRaftRequest { put: Some(put), ..Default::default() });
    }

    /// Compacts all history.
    pub(super) fn compact(&mut self) {
        let revision = self.machine.reader().revision();
        let compaction = pb::CompactionRequest { revision, ..Default::default() };
        self.apply(&pb::InternalRaftRequest { compaction: Some(compaction), ..Default::default() });
    }

    pub(super) fn apply(&mut self, request: &pb::InternalRaftRequest) {
        let index = self.machine.applied_index() + 1;
        let entry =
            Entry { index, term: 2, data: request.encode_to_vec().into(), ..Entry::default() };
        self.machine.apply(&[entry], |_| false, Duration::ZERO, &mut Vec::new()).unwrap();
    }

    pub(super) fn flush(&self) {
        drop(self.run(self.storage.pin()).unwrap().unwrap());
    }

    /// The database's content, after a flush.
    pub(super) fn content(&self) -> Content {
        self.flush();
        content_of(&self.backend.pin().unwrap())
    }

    pub(super) fn wait_for_end(mut self) {
        let thread = self.thread.take().unwrap();
        wait_until(|| thread.is_finished());
        thread.join().unwrap().unwrap();
    }

    /// Ends the storage thread after a last flush, and lets go of the database.
    pub(super) fn stop(mut self) -> impl Drop {
        self.storage.stop();
        self.thread.take().unwrap().join().unwrap().unwrap();
        let Fixture { dir, .. } = self;
        dir
    }
}

/// The directory of a member that does not run.
pub(super) struct MemberDir {
    _dir: TempDir,
    pub(super) layout: Layout,
    pub(super) metrics: Arc<Metrics>,
}

impl MemberDir {
    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path(), None);
        std::fs::create_dir_all(layout.snap_dir()).unwrap();
        MemberDir { _dir: dir, layout, metrics: metrics() }
    }

    pub(super) fn layout(&self) -> &Layout {
        &self.layout
    }

    pub(super) fn dir(&self) -> PathBuf {
        self.layout.snap_dir()
    }

    pub(super) fn importer(&self) -> Importer {
        Importer::new(&self.layout, Options::default(), self.metrics.clone(), memory())
    }

    pub(super) fn own(&self, batch: &Batch) {
        let own = LmdbBackend::open(&self.layout.backend_path(), Options::default()).unwrap();
        own.commit(batch).unwrap();
    }

    pub(super) fn receive(&self, index: u64, file: &[u8]) -> Result<(), Error> {
        self.importer().receive_blocking(incoming(index, feed(file)))
    }

    pub(super) fn start_receiving(
        &self,
        index: u64,
        chunks: retcd_peer::Chunks,
    ) -> JoinHandle<Result<(), Error>> {
        let importer = self.importer();
        std::thread::spawn(move || importer.receive_blocking(incoming(index, chunks)))
    }

    pub(super) fn names(&self) -> Vec<String> {
        let names = std::fs::read_dir(self.dir()).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
        names.sort();
        names
    }

    pub(super) fn copy_of(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.dir().join(name)).unwrap()
    }
}

pub(super) fn memory() -> Arc<MemoryBudget> {
    Arc::new(MemoryBudget::new(1 << 30))
}

pub(super) fn metrics() -> Arc<Metrics> {
    Arc::new(Metrics::new(false, &FeatureGates::default()))
}

const TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn wait_until(is_so: impl Fn() -> bool) {
    let deadline = std::time::Instant::now() + TIMEOUT;
    while !is_so() {
        assert!(std::time::Instant::now() < deadline, "waited for too long");
        std::thread::sleep(Duration::from_millis(2));
    }
}

pub(super) fn converted(index: u64) -> String {
    format!("{index:016x}.snap.lmdb")
}

pub(super) fn confirmed(index: u64) -> walpb::Snapshot {
    walpb::Snapshot { index, term: 2, conf_state: Some(voters()) }
}

pub(super) fn voters() -> ConfState {
    ConfState { voters: vec![7], ..ConfState::default() }
}

pub(super) fn message(index: u64, to: u64) -> Message {
    let metadata = SnapshotMetadata { conf_state: Some(voters()), index, term: 2 };
    let snapshot = Snapshot { metadata: Some(metadata), ..Snapshot::default() };
    Message { snapshot: Some(snapshot), to, term: 2, ..Message::default() }
}

pub(super) fn incoming(index: u64, chunks: retcd_peer::Chunks) -> IncomingSnapshot {
    IncomingSnapshot { message: message(index, 1), bytes: None, chunks }
}

/// Sends a complete file in pieces, as a connection does.
pub(super) fn feed(file: &[u8]) -> retcd_peer::Chunks {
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
pub(super) fn feed_some(file: &[u8]) -> retcd_peer::Chunks {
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

pub(super) fn collect(mut chunks: retcd_peer::Chunks) -> Vec<u8> {
    let mut file = Vec::new();
    while let Some(piece) = chunks.blocking_next().unwrap() {
        file.extend_from_slice(&piece);
    }
    file
}

/// The state at index 5, term 2: something in every bucket, and so many records of 600 bytes.
pub(super) fn full_batch(records: i64) -> Batch {
    at_index(5, records)
}

pub(super) fn at_index(index: u64, records: i64) -> Batch {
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

pub(super) fn record(main: i64, value: &[u8]) -> (RecordKey, Encoded) {
    let key = format!("key {main}").into_bytes();
    let revisions = KeyValue { create_revision: main, mod_revision: main, ..KeyValue::default() };
    let kv = KeyValue { key: &key, value, version: 1, ..revisions };
    (RecordKey::new(Revision::new(main, 0), false), kv.to_encoded(&mut Vec::new()))
}

pub(super) fn state_at(index: u64) -> Vec<Change> {
    vec![
        change(Bucket::Meta, meta::CONSISTENT_INDEX, &index.to_be_bytes()),
        change(Bucket::Meta, meta::TERM, &2_u64.to_be_bytes()),
        change(Bucket::Meta, meta::CONF_STATE, br#"{"voters":[7],"auto_leave":false}"#),
    ]
}

pub(super) fn change(bucket: Bucket, key: &[u8], value: &[u8]) -> Change {
    Change { bucket, key: key.to_vec(), value: Some(value.to_vec()) }
}

/// The file that another member with this content sends.
pub(super) fn bbolt_file(batch: &Batch) -> Vec<u8> {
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

pub(super) fn content_of_bbolt(file: &[u8]) -> Content {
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

pub(super) fn content_of(state: &Pinned) -> Content {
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
