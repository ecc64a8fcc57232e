//! Backups of a real state machine, and restores from them. This file has the fixture.

#![allow(clippy::unwrap_used, reason = "these are tests")]

mod damage;
mod moments;
mod proofs;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prost::Message;
use retcd_api::etcdserverpb::{self as pb, InternalRaftRequest};
use retcd_api::raftpb::Entry;
use retcd_backup::plan::{Location, Span};
use retcd_backup::restore::{Moment, Restored, Work, restore};
use retcd_backup::writer::{self, Memory, Retention, Settings, Snapshot, Status, Writer};
use retcd_backup::{
    BackupLocation, Catalog, Clocks, Error, HistoryName, Identity, Keys, Manifest, Position, Proof,
    Store, Tail,
};
use retcd_bbolt::{PageSize, Writer as FileWriter};
use retcd_conversion::Recipient;
use retcd_state_machine::backend::{Backend, Size};
use retcd_state_machine::{Config, Reader, StateMachine};
use retcd_storage::backend::{LmdbBackend, Loader, Options};
use retcd_storage::encryption::Keys as DiskKeys;
use retcd_storage::wal::Excerpt;
use retcd_testkit::fixture::Numbers;
use tokio_stream::Stream;

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

const CLUSTER_ID: u64 = 0xabc;

/// A member that applies entries, with a copy of the keys at each revision.
struct Member {
    state: Mutex<State>,
    reader: Reader,
    backend: Arc<LmdbBackend>,
    tail: Arc<Tail>,
    can_copy: AtomicBool,
    /// The time at its start, by the system's clock and by that of the runtime.
    begin: (i64, tokio::time::Instant),
}

struct State {
    machine: StateMachine,
    position: Position,
    log: Vec<Entry>,
    /// Revision, time and keys after each entry.
    past: Vec<(i64, i64, Pairs)>,
}

fn keys(reader: &Reader) -> Pairs {
    let all =
        pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let answer = pb::RangeResponse::decode(&reader.range(&all).unwrap().body[..]).unwrap();
    answer.kvs.into_iter().map(|kv| (kv.key.to_vec(), kv.value.to_vec())).collect()
}

impl Member {
    fn new(dir: &Path) -> Arc<Self> {
        let path = dir.join("db");
        Loader::create(&path, &Options::default()).unwrap().finish().unwrap();
        let backend = Arc::new(LmdbBackend::open(&path, Options::default()).unwrap());
        let machine = StateMachine::open(backend.clone(), Config::default()).unwrap();
        let reader = machine.reader();
        let position = Position { term: 1, index: 0 };
        let state = State { machine, position, log: Vec::new(), past: Vec::new() };
        let tail = Arc::new(Tail::new(Position::default(), 1));
        let state = Mutex::new(state);
        let begin = (writer::now_ms(), tokio::time::Instant::now());
        Arc::new(Member { state, reader, backend, tail, can_copy: AtomicBool::new(true), begin })
    }

    fn now_ms(&self) -> i64 {
        self.begin.0 + i64::try_from(self.begin.1.elapsed().as_millis()).unwrap()
    }

    fn propose(&self, change: impl FnOnce(&mut InternalRaftRequest)) -> i64 {
        let mut request = InternalRaftRequest::default();
        change(&mut request);
        let mut state = self.state.lock();
        state.position.index += 1;
        let Position { term, index } = state.position;
        let data = request.encode_to_vec().into();
        let entry = Entry { term, index, data, ..Entry::default() };
        let mut results = Vec::new();
        let entries = [entry];
        state.machine.apply(&entries, |_| false, Duration::ZERO, &mut results).unwrap();
        state.log.extend(entries.iter().cloned());
        let revision = self.reader.revision();
        let time_ms = self.now_ms();
        self.tail.push(&entries, revision, time_ms);
        let keys = keys(&self.reader);
        state.past.push((revision, time_ms, keys));
        revision
    }

    fn flush(&self) {
        while let Some(flush) = self.reader.take_flush(1 << 20).unwrap() {
            self.backend.commit(&flush.batch).unwrap();
            self.reader.flushed(flush).unwrap();
        }
    }

    fn put(&self, key: &str, value: String) -> i64 {
        let put = pb::PutRequest {
            key: key.to_owned().into(),
            value: value.into(),
            ..Default::default()
        };
        self.propose(|request| request.put = Some(put))
    }

    fn delete(&self, key: &str) -> i64 {
        let delete = pb::DeleteRangeRequest { key: key.to_owned().into(), ..Default::default() };
        self.propose(|request| request.delete_range = Some(delete))
    }

    /// The keys as of the last entry for which `is_before` holds.
    fn past(&self, is_before: impl Fn(i64, i64) -> bool) -> Pairs {
        let state = self.state.lock();
        let last = state.past.iter().rfind(|(revision, time, _)| is_before(*revision, *time));
        last.unwrap().2.clone()
    }
}

impl writer::Member for Member {
    fn is_leader(&self) -> bool {
        true
    }

    async fn catch_up(&self) -> bool {
        true
    }

    fn read_wal(&self, after: u64, _: Position, _: usize) -> impl Stream<Item = Excerpt> {
        let mut entries = self.state.lock().log.clone();
        entries.retain(|entry| entry.index > after);
        tokio_stream::once(Excerpt { before: (after, 1), entries })
    }

    async fn snapshot(&self) -> Result<Snapshot, Error> {
        if !self.can_copy.load(Ordering::Relaxed) {
            return Err(Error::Source("read the database".to_owned()));
        }
        let state = self.state.lock();
        self.flush();
        let pinned = self.backend.pin().unwrap();
        let mut file = Vec::new();
        // Earlier releases wrote bbolt files, and a backup may have copies of both kinds.
        if state.position.index.is_multiple_of(2) {
            let mut measuring = FileWriter::measuring(PageSize::DEFAULT);
            retcd_conversion::write(&pinned, &mut measuring, Recipient::Client)?;
            let mut writer = FileWriter::streaming(&mut file, measuring.finish().unwrap()).unwrap();
            retcd_conversion::write(&pinned, &mut writer, Recipient::Client)?;
            writer.finish().unwrap();
        } else {
            retcd_conversion::write_records::<Error>(&pinned, &[], |piece| {
                file.extend_from_slice(piece);
                Ok(())
            })?;
        }
        Ok(Snapshot {
            index: state.position.index,
            term: state.position.term,
            revision: self.reader.revision(),
            file: Box::pin(tokio_stream::iter([Ok(file.into())])),
        })
    }

    async fn hash(&self) -> Result<Proof, Error> {
        let state = self.state.lock();
        self.flush();
        let hashed = retcd_conversion::hash_pinned(&self.backend.pin().unwrap(), &|| false)?;
        Ok(Proof { position: state.position, revision: hashed.revision, hash: hashed.hash })
    }

    fn clocks(&self) -> Clocks {
        Clocks { own_ms: self.now_ms(), voters_ms: vec![Some(self.now_ms())] }
    }

    fn manifest(&self) -> Manifest {
        Manifest { history: self.reader.history_record(), ..Manifest::default() }
    }

    fn key_count(&self) -> u64 {
        self.reader.census().live_versions
    }

    fn database_size(&self) -> Size {
        Size { total_bytes: 0, in_use_bytes: 0 }
    }

    fn memory(&self) -> Memory {
        Memory::default()
    }

    async fn remember_copy(&self, _: bool) {}
}

fn settings(keys: Option<Keys>) -> Settings {
    Settings {
        identity: Identity { cluster_id: CLUSTER_ID, peer_urls: Vec::new() },
        member_id: 1,
        keys: keys.map(Arc::new),
        copy_interval: Duration::ZERO,
        retention: Retention { age: Duration::from_secs(3600), copies: 0 },
    }
}

/// A runtime whose clock jumps to the next timer.
fn paused_runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap()
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

fn writer_of(member: &Arc<Member>, store: &Store, key: Option<Keys>) -> Writer<Member> {
    let status = Arc::new(Status::default());
    let place = BackupLocation::of(store.clone());
    Writer::new(place, member.clone(), member.tail.clone(), status, settings(key))
}

/// Runs the writer of a member during some changes.
async fn write(store: &Store, member: &Arc<Member>, key: Option<Keys>, changes: &dyn Fn()) {
    let writer = writer_of(member, store, key);
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let running = tokio::spawn(writer.run(async { drop(stopped.await) }));
    tokio::time::sleep(Duration::from_millis(100)).await;
    changes();
    tokio::time::sleep(Duration::from_millis(900)).await;
    drop(stop);
    running.await.unwrap();
}

async fn restore_in(
    dir: &Path,
    store: &Store,
    key: Option<&Keys>,
    only: Option<HistoryName>,
    moment: &Moment,
    accepts_loss: bool,
) -> Result<Restored, Error> {
    let mut location = Location::read(store, key).await?;
    only.map_or(Ok(()), |history| location.select(history))?;
    let work = Work { database: &dir.join("restored"), keys: &DiskKeys::default() };
    restore(&mut location, moment, accepts_loss, work).await
}

fn keys_of(restored: Restored) -> Pairs {
    keys(&StateMachine::open(restored.backend, Config::default()).unwrap().reader())
}

/// The keys at a moment.
async fn restored(store: &Store, key: Option<&Keys>, moment: &Moment) -> Result<Pairs, Error> {
    let to = tempfile::tempdir().unwrap();
    restore_in(to.path(), store, key, None, moment, false).await.map(keys_of)
}
