//! Writers of a small cluster in simulated time, with a store that refuses, forgets, lies and is replaced.
//!
//! The members here have no state machine, so that hours pass quickly. Those of `world` have one.
//!
//! `SEEDS` sets how many sequences of faults are tried (6 when not given).

mod clones;
mod faulty_store;
mod rare_faults;
mod world;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use object_store::memory::InMemory;
use object_store::{GetOptions, ObjectStore};
use parking_lot::Mutex;
use retcd_api::raftpb::Entry;
use retcd_state_machine::backend::Size;
use retcd_state_machine::history::HistoryRecord;
use retcd_storage::wal::Excerpt;
use retcd_testkit::fixture::Numbers;
use tokio::task::JoinHandle;
use tokio_stream::{Stream, StreamExt};

use self::faulty_store::{Faults, FaultyStore};
use crate::history_dir::HistoryDir;
use crate::names::COMPLETE;
use crate::plan::{Cursor, Location, Start, Target};
use crate::writer::{LAG_MAX, Member, Memory, Retention, Settings, Snapshot, Status, Writer};
use crate::{
    BackupLocation, Catalog, Clocks, Error, HistoryName, Identity, Keys, Manifest, Position, Proof,
    Store, Tail, copy, place,
};

const CLUSTER_ID: u64 = 0xabc;
/// Entries that a member still has in its WAL.
const LOG_ENTRIES: usize = 20;
const HOUR: Duration = Duration::from_secs(3600);
const MINUTE: Duration = Duration::from_secs(60);

thread_local! {
    static BEGIN: std::cell::Cell<Option<tokio::time::Instant>> = const { std::cell::Cell::new(None) };
}

/// The simulated time, by a right clock.
fn now_ms() -> i64 {
    1_800_000_000_000 + i64::try_from(BEGIN.get().unwrap().elapsed().as_millis()).unwrap()
}

/// Reads a WAL with these entries. Of the first one only the term is left, unless it is entry 1.
fn excerpts(wal: &[Entry], after: u64, until: Position) -> impl Stream<Item = Excerpt> + use<> {
    let origin = Entry::default();
    let wal = wal.first().filter(|it| it.index == 1).map(|_| &origin).into_iter().chain(wal);
    let wal: Vec<_> = wal.filter(|it| (after..=until.index).contains(&it.index)).cloned().collect();
    let excerpt = |(at, before): (usize, &Entry)| Excerpt {
        before: (before.index, before.term),
        entries: wal[at + 1..].iter().take(3).cloned().collect(),
    };
    tokio_stream::iter(wal.iter().enumerate().step_by(3).map(excerpt).collect::<Vec<_>>())
}

/// What the members have in common.
#[derive(Default)]
struct Shared {
    log: Vec<Entry>,
    history: HistoryRecord,
    /// Part of each request, so that the requests of clones differ.
    name: &'static str,
    term: u64,
    leader: u64,
    tails: BTreeMap<u64, Arc<Tail>>,
    /// Members that have published themselves, and whether with a key.
    published: BTreeMap<u64, bool>,
    has_copy: bool,
    mounted: BTreeSet<u64>,
    /// How often the database was read.
    snapshots: usize,
    has_no_quorum: bool,
    cannot_copy: bool,
}

impl Shared {
    fn append(&mut self) -> Entry {
        let index = self.log.len() as u64 + 1;
        let data = format!("request {index}{}", self.name).into();
        let entry = Entry { term: self.term, index, data, ..Entry::default() };
        self.log.push(entry.clone());
        for tail in self.tails.values() {
            tail.push(std::slice::from_ref(&entry), i64::try_from(index).unwrap(), now_ms());
        }
        entry
    }

    fn publish(&mut self) {
        let entry = self.append();
        self.history.add_publication(&entry);
    }
}

struct FakeMember {
    id: u64,
    shared: Arc<Mutex<Shared>>,
}

impl Member for FakeMember {
    fn is_leader(&self) -> bool {
        self.shared.lock().leader == self.id
    }

    async fn catch_up(&self) -> bool {
        !self.shared.lock().has_no_quorum
    }

    fn read_wal(&self, after: u64, until: Position, _: usize) -> impl Stream<Item = Excerpt> {
        let log = &self.shared.lock().log;
        excerpts(&log[log.len().saturating_sub(LOG_ENTRIES + 1)..], after, until)
    }

    async fn snapshot(&self) -> Result<Snapshot, Error> {
        let mut shared = self.shared.lock();
        shared.snapshots += 1;
        if shared.cannot_copy {
            return Err(Error::Source("disk full".to_owned()));
        }
        let last = shared.log.last().cloned().unwrap_or_default();
        let file = last.index.to_string().repeat(100);
        Ok(Snapshot {
            index: last.index,
            term: last.term,
            revision: i64::try_from(last.index).unwrap(),
            file: Box::pin(tokio_stream::iter([Ok(file.into())])),
        })
    }

    async fn hash(&self) -> Result<Proof, Error> {
        let position = self.shared.lock().tails[&self.id].last();
        Ok(Proof { position, revision: 0, hash: 0 })
    }

    fn clocks(&self) -> Clocks {
        Clocks { own_ms: now_ms(), voters_ms: vec![Some(now_ms())] }
    }

    fn manifest(&self) -> Manifest {
        let shared = self.shared.lock();
        Manifest {
            history: shared.history.clone().at(shared.log.len() as u64),
            ..Manifest::default()
        }
    }

    fn key_count(&self) -> u64 {
        0
    }

    fn database_size(&self) -> Size {
        Size { total_bytes: 1 << 30, in_use_bytes: 1 << 30 }
    }

    fn memory(&self) -> Memory {
        let shared = self.shared.lock();
        Memory {
            is_encrypted: shared.published.values().any(|has_key| *has_key),
            has_copy: shared.has_copy,
            was_mounted: shared.mounted.contains(&self.id),
            is_partial: shared.published.len() < shared.tails.len(),
        }
    }

    async fn remember_copy(&self, is_mounted: bool) {
        let mut shared = self.shared.lock();
        shared.has_copy = true;
        shared.publish();
        if is_mounted {
            shared.mounted.insert(self.id);
        }
    }
}

/// A running writer.
struct Running {
    status: Arc<Status>,
    stop: tokio::sync::oneshot::Sender<()>,
    task: JoinHandle<()>,
}

struct Cluster {
    store: FaultyStore,
    /// A directory in the place of the store.
    directory: Option<std::path::PathBuf>,
    shared: Arc<Mutex<Shared>>,
    running: BTreeMap<u64, Running>,
    max_age: Duration,
}

fn keys(numbers: &[u8]) -> Option<Arc<Keys>> {
    Keys::new(&numbers.iter().map(|number| [*number; 32]).collect::<Vec<_>>()).map(Arc::new)
}

impl Cluster {
    fn new() -> Self {
        let shared = Shared { term: 1, leader: 1, ..Shared::default() };
        Cluster {
            store: FaultyStore::default(),
            directory: None,
            shared: Arc::new(Mutex::new(shared)),
            running: BTreeMap::new(),
            max_age: HOUR * 24,
        }
    }

    fn store(&self) -> Store {
        match &self.directory {
            Some(directory) => Store::open(directory.to_str().unwrap(), false).unwrap(),
            None => self.store.open(),
        }
    }

    /// `key_numbers`: none for a member without a key.
    async fn start(&mut self, id: u64, key_numbers: &[u8]) {
        self.stop(id).await;
        let tail = {
            let mut shared = self.shared.lock();
            let last = shared.log.last().cloned().unwrap_or_default();
            let applied = Position { term: last.term, index: last.index };
            let tail = Arc::new(Tail::new(applied, i64::try_from(last.index).unwrap()));
            shared.tails.insert(id, tail.clone());
            shared.published.insert(id, !key_numbers.is_empty());
            tail
        };
        let settings = Settings {
            identity: Identity { cluster_id: CLUSTER_ID, peer_urls: Vec::new() },
            member_id: id,
            keys: keys(key_numbers),
            copy_interval: HOUR * 6,
            retention: Retention { age: self.max_age, copies: 0 },
        };
        let place = match &self.directory {
            Some(path) => {
                BackupLocation::new(path.to_str().unwrap(), path.parent().unwrap()).unwrap()
            }
            None => BackupLocation::of(self.store()),
        };
        let member = Arc::new(FakeMember { id, shared: self.shared.clone() });
        let status = Arc::new(Status::default());
        let writer = Writer::new(place, member, tail, status.clone(), settings);
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let task = tokio::spawn(writer.run(async { drop(stopped.await) }));
        self.running.insert(id, Running { status, stop, task });
    }

    async fn kill(&mut self, id: u64) {
        if let Some(running) = self.running.remove(&id) {
            running.task.abort();
            assert!(running.task.await.unwrap_err().is_cancelled());
        }
    }

    async fn stop(&mut self, id: u64) {
        if let Some(running) = self.running.remove(&id) {
            drop(running.stop);
            running.task.await.unwrap();
        }
    }

    fn lead(&self, id: u64) {
        let mut shared = self.shared.lock();
        shared.leader = id;
        shared.term += 1;
    }

    fn put(&self) {
        self.shared.lock().append();
    }

    /// Lets time pass, with a put every so often.
    async fn run(&self, time: Duration, pause: Duration) {
        let end = tokio::time::Instant::now() + time;
        while tokio::time::Instant::now() < end {
            self.put();
            tokio::time::sleep(pause).await;
        }
    }

    fn problem(&self, id: u64) -> Option<String> {
        self.running[&id].status.problem.lock().clone()
    }

    fn failures(&self, id: u64) -> u64 {
        self.running[&id].status.failures.load(Ordering::Relaxed)
    }

    fn lag(&self, id: u64) -> Duration {
        self.shared.lock().tails[&id].lag()
    }

    fn snapshots(&self) -> usize {
        self.shared.lock().snapshots
    }

    /// The last entry that a restore would have. Reads everything on the way to it.
    async fn restorable(&self, keys: Option<&Keys>) -> Result<u64, Error> {
        let store = self.store();
        let own = FakeMember { id: 1, shared: self.shared.clone() }.manifest().history;
        let plans = Location::read(&store, keys).await?.histories.into_iter().map(|it| it.plan);
        let plans = plans.filter(|plan| plan.record().is_none_or(|it| it.conflict(&own).is_none()));
        let mut plan = plans.max_by_key(crate::plan::Plan::name).unwrap();
        let Some(Start::Copy(best)) = plan.start_for(Target::Newest) else { panic!("no copy") };
        let mut file = Vec::new();
        let take = &mut |part| {
            file.extend::<Vec<u8>>(part);
            Ok(())
        };
        copy::read_parts(plan.dir(), &best, take).await?;
        assert_eq!(file, best.position().index.to_string().repeat(100).into_bytes());
        let mut last = best.position();
        let mut cursor = Cursor::default();
        while let Some(section) = plan.next_section(&mut cursor, last).await? {
            for entry in section.entries() {
                assert_eq!(*entry, self.shared.lock().log[usize::try_from(last.index).unwrap()]);
                last = Position { term: entry.term, index: entry.index };
            }
        }
        assert!(!plan.is_short());
        Ok(last.index)
    }

    async fn expect_whole(&self, keys: Option<&Keys>) {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let last = self.shared.lock().log.len() as u64;
        assert_eq!(self.restorable(keys).await.unwrap(), last);
    }

    /// The names of all objects that anyone can read.
    async fn unencrypted(&self) -> Vec<String> {
        let objects = self.store.copy_of_all();
        let mut names = Vec::new();
        let mut listed = objects.list(None);
        while let Some(object) = listed.next().await {
            let path = object.unwrap().location;
            let get = objects.get_opts(&path, GetOptions::default());
            let bytes = get.await.unwrap().bytes().await.unwrap();
            if !crate::section::is_encrypted(&bytes) {
                names.push(path.to_string());
            }
        }
        names
    }
}

/// Runs a test by a clock that jumps to the next timer.
fn simulate(test: impl Future<Output = ()>) {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(async {
        BEGIN.set(Some(tokio::time::Instant::now()));
        test.await;
    });
}
