//! Writers of a small cluster in simulated time, with a store that refuses, forgets, lies and is replaced.
//!
//! The members here have no state machine, so that hours pass quickly. Those of `world` have one.
//!
//! `SEEDS` sets how many sequences of faults are tried (6 when not given).

mod clones;
mod faulty_store;
mod rare_faults;
mod world;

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
        copy::read_parts(&store, keys, plan.name(), &best, take).await?;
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

#[test]
fn what_a_store_has_lost_is_replaced_at_once() {
    simulate(async {
        let mut cluster = Cluster::new();
        for id in 1..=3 {
            cluster.start(id, &[]).await;
        }
        cluster.run(MINUTE * 10, Duration::from_secs(5)).await;
        cluster.expect_whole(None).await;
        let older = cluster.store.copy_of_all();
        for objects in [InMemory::new(), older] {
            cluster.run(MINUTE * 70, Duration::from_secs(20)).await;
            assert_eq!(cluster.problem(1), None);
            let copies = cluster.snapshots();
            cluster.store.replace_by(objects);
            cluster.store.has(Faults { refuses: vec!["/copies/"], ..Faults::default() });
            cluster.run(MINUTE * 2, Duration::from_secs(5)).await;
            let problem = cluster.problem(1).unwrap();
            assert!(problem.contains("gone") && problem.contains("AccessDenied"), "{problem}");
            assert!(cluster.lag(1) > MINUTE, "{:?}", cluster.lag(1));
            cluster.store.has(Faults::default());
            cluster.run(MINUTE * 2, Duration::from_secs(5)).await;
            assert_eq!((cluster.problem(1), cluster.snapshots()), (None, copies + 1));
            assert!(cluster.lag(1) < Duration::from_secs(6));
            cluster.expect_whole(None).await;
        }
    });
}

#[test]
fn a_copy_that_has_lost_an_object_is_replaced() {
    for object in ["000000", COMPLETE] {
        simulate(async {
            let mut cluster = Cluster::new();
            cluster.start(1, &[]).await;
            cluster.run(MINUTE / 2, Duration::from_secs(5)).await;
            let (store, history) =
                (cluster.store(), HistoryName { cluster_id: CLUSTER_ID, earlier: 0 });
            let copy = Catalog::read(&store, history).await.unwrap().copies[0].name;
            store.remove(&format!("{history}/copies/{copy}/{object}")).await.unwrap();
            cluster.run(MINUTE * 5, Duration::from_secs(5)).await;
            assert_eq!((cluster.problem(1), cluster.snapshots()), (None, 2));
            cluster.expect_whole(None).await;
        });
    }
}

#[test]
fn a_store_that_keeps_nothing_does_not_get_copy_after_copy() {
    simulate(async {
        let mut cluster = Cluster::new();
        cluster.store.has(Faults { keeps_nothing: true, ..Faults::default() });
        cluster.start(1, &[]).await;
        cluster.run(HOUR, Duration::from_secs(5)).await;
        assert_eq!(cluster.snapshots(), 0, "the database was read for nothing");
        assert!(cluster.problem(1).is_some());
        cluster.store.has(Faults::default());
        // It takes everything, and soon forgets it.
        for _ in 0..100 {
            cluster.store.replace_by(InMemory::new());
            cluster.run(MINUTE * 3, Duration::from_secs(5)).await;
        }
        assert!((3..=12).contains(&cluster.snapshots()), "{} copies", cluster.snapshots());
        assert!(cluster.problem(1).is_some());
        cluster.run(HOUR * 2, Duration::from_secs(5)).await;
        assert_eq!(cluster.problem(1), None);
        cluster.expect_whole(None).await;
    });
}

#[test]
fn copies_that_are_refused_are_tried_less_and_less_often() {
    simulate(async {
        let mut cluster = Cluster::new();
        cluster.store.has(Faults { refuses: vec!["/copies/"], ..Faults::default() });
        cluster.start(1, &[]).await;
        cluster.run(MINUTE / 2, Duration::from_secs(1)).await;
        assert!((2..=5).contains(&cluster.store.0.lock().refused_puts));
        cluster.run(HOUR * 2, Duration::from_secs(5)).await;
        let refused = cluster.store.0.lock().refused_puts;
        assert!((24..=45).contains(&refused), "{refused} tries");
        assert_eq!(cluster.snapshots(), 0, "the database was read for nothing");
        assert!(cluster.problem(1).unwrap().contains("403 AccessDenied"));
        // The quota is full in the middle of a copy.
        cluster.store.has(Faults { refuses: vec!["complete"], ..Faults::default() });
        cluster.run(MINUTE * 10, Duration::from_secs(5)).await;
        assert!(cluster.snapshots() > 0);
        let store = cluster.store();
        let history = Catalog::histories(&store).await.unwrap()[0];
        assert_eq!(Catalog::read(&store, history).await.unwrap().incomplete, []);
        cluster.store.has(Faults::default());
        cluster.run(MINUTE * 6, Duration::from_secs(5)).await;
        assert_eq!(cluster.problem(1), None);
        cluster.expect_whole(None).await;
    });
}

#[test]
fn who_has_no_key_or_another_one_writes_nothing() {
    for wrong in [&[][..], &[9][..]] {
        simulate(async {
            let mut cluster = Cluster::new();
            let key = keys(&[1]);
            cluster.start(1, &[1]).await;
            cluster.start(2, &[1]).await;
            cluster.run(MINUTE, Duration::from_secs(1)).await;
            cluster.start(3, wrong).await;
            cluster.run(MINUTE, Duration::from_secs(1)).await;
            assert!(cluster.problem(3).is_some(), "it says so before it leads");
            for leader in [3, 1, 3] {
                cluster.lead(leader);
                cluster.run(MINUTE * 3, Duration::from_secs(1)).await;
                assert_eq!(cluster.problem(1), None);
                let problem = cluster.problem(3).unwrap();
                assert!(problem.contains("--backup-key-file"), "{problem}");
                assert!(cluster.lag(1) < Duration::from_secs(6), "another member writes");
            }
            cluster.expect_whole(key.as_deref()).await;
            let store = cluster.store();
            assert_eq!(Catalog::histories(&store).await.unwrap().len(), 1);
            assert_eq!(cluster.unencrypted().await, [""; 0]);
            assert_eq!(cluster.snapshots(), 1);
            // With the key it takes part.
            cluster.start(3, &[1]).await;
            cluster.run(MINUTE, Duration::from_secs(1)).await;
            assert_eq!(cluster.problem(3), None);
        });
    }
}

#[test]
fn a_leader_without_the_key_does_not_begin_the_first_backup() {
    simulate(async {
        let mut cluster = Cluster::new();
        // The others are members, but have not said yet that they have a key.
        for id in 2..=3 {
            let tail = Arc::new(Tail::new(Position::default(), 1));
            cluster.shared.lock().tails.insert(id, tail);
        }
        cluster.start(1, &[]).await;
        cluster.run(Duration::from_secs(5), Duration::from_millis(100)).await;
        for id in 2..=3 {
            cluster.start(id, &[1]).await;
        }
        cluster.run(MINUTE * 2, Duration::from_secs(1)).await;
        assert_eq!(cluster.unencrypted().await, [""; 0]);
        cluster.expect_whole(keys(&[1]).as_deref()).await;
    });
}

/// Two followers find that their leader does not begin the backup. Returns how often the database was copied.
async fn take_over_by(followers: [u64; 2], write_time: Duration) -> usize {
    let mut cluster = Cluster::new();
    cluster.store.has(Faults { write_time, ..Faults::default() });
    for id in followers {
        cluster.start(id, &[]).await;
    }
    cluster.run(MINUTE * 3, Duration::from_secs(1)).await;
    let histories = Catalog::histories(&cluster.store()).await.unwrap();
    assert_eq!(histories.len(), 1, "{followers:?}, {write_time:?}");
    tokio::time::sleep(MINUTE).await;
    cluster.expect_whole(None).await;
    cluster.snapshots()
}

#[test]
fn members_that_take_over_together_write_one_history() {
    for other in [3, 20, 60, 200] {
        for write_time in [10, 700, 4000].map(Duration::from_millis) {
            simulate(async {
                take_over_by([2, other], write_time).await;
            });
        }
    }
}

#[test]
fn members_that_were_started_together_do_not_both_copy_the_database() {
    simulate(async {
        for other in [60, 100, 200] {
            assert_eq!(take_over_by([30, other], Duration::from_millis(100)).await, 1, "{other}");
        }
    });
}

#[test]
fn the_next_leader_of_an_idle_cluster_goes_on_with_its_history() {
    simulate(async {
        let mut cluster = Cluster::new();
        for id in 1..=3 {
            cluster.start(id, &[]).await;
        }
        // The first copy has all entries, so no restore needs the log.
        cluster.put();
        tokio::time::sleep(MINUTE * 5).await;
        cluster.lead(2);
        cluster.run(MINUTE * 3, Duration::from_secs(1)).await;
        assert_eq!(Catalog::histories(&cluster.store()).await.unwrap().len(), 1);
        assert_eq!(cluster.snapshots(), 1);
        cluster.expect_whole(None).await;
    });
}

#[test]
fn without_a_key_nothing_is_written_beside_any_encrypted_object() {
    simulate(async {
        let mut cluster = Cluster::new();
        let key = keys(&[1]);
        // There are parts of the first copy alone.
        let refuses = vec!["complete"];
        cluster.store.has(Faults { refuses, deletes_nothing: true, ..Faults::default() });
        cluster.start(1, &[1]).await;
        tokio::time::sleep(MINUTE).await;
        cluster.kill(1).await;
        cluster.store.has(Faults::default());
        cluster.start(1, &[]).await;
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        assert!(cluster.problem(1).is_some());
        assert_eq!(cluster.unencrypted().await, [""; 0]);

        // An older release has begun an unencrypted history behind the encrypted one.
        cluster.start(1, &[1]).await;
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        cluster.stop(1).await;
        let (store, history) =
            (cluster.store(), HistoryName { cluster_id: CLUSTER_ID, earlier: 1 });
        let member = FakeMember { id: 1, shared: cluster.shared.clone() };
        let snapshot = member.snapshot().await.unwrap();
        let (_sender, logged_index) = tokio::sync::watch::channel(snapshot.index);
        copy::write(
            &store,
            None,
            history,
            (snapshot, 1 << 20),
            now_ms(),
            &copy::CopyEnd::default(),
            &logged_index,
        )
        .await
        .unwrap();
        let unencrypted = cluster.unencrypted().await;
        cluster.start(1, &[]).await;
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        assert!(cluster.problem(1).is_some());
        cluster.start(1, &[1]).await;
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        assert_eq!(cluster.problem(1), None);
        assert_eq!(cluster.unencrypted().await, unencrypted);
        cluster.expect_whole(key.as_deref()).await;
    });
}

#[test]
fn a_key_is_changed_by_restarting_one_member_after_the_other() {
    simulate(async {
        let mut cluster = Cluster::new();
        for id in 1..=3 {
            cluster.start(id, &[1]).await;
        }
        cluster.run(MINUTE * 10, Duration::from_secs(1)).await;
        for id in 1..=3 {
            cluster.start(id, &[2, 1]).await;
            for leader in 1..=3 {
                cluster.lead(leader);
                cluster.run(MINUTE * 2, Duration::from_secs(1)).await;
            }
        }
        for id in 1..=3 {
            assert_eq!(cluster.problem(id), None);
        }
        assert_eq!(Catalog::histories(&cluster.store()).await.unwrap().len(), 1);
        assert_eq!(cluster.snapshots(), 1, "the copy can still be read");
        cluster.expect_whole(keys(&[2, 1]).as_deref()).await;
        // Without the old key a new copy is needed, and one is enough.
        for id in 1..=3 {
            cluster.start(id, &[2]).await;
        }
        cluster.run(MINUTE * 10, Duration::from_secs(1)).await;
        assert_eq!((cluster.problem(3), cluster.snapshots()), (None, 2));
        cluster.expect_whole(keys(&[2]).as_deref()).await;
    });
}

#[test]
fn after_the_loss_of_a_key_a_new_backup_begins_only_if_it_is_wanted() {
    simulate(async {
        let mut cluster = Cluster::new();
        cluster.start(1, &[1]).await;
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        cluster.start(1, &[2]).await;
        cluster.run(MINUTE * 5, Duration::from_secs(1)).await;
        assert!(cluster.problem(1).unwrap().contains("another key"));
        assert_eq!(cluster.snapshots(), 1);
        place::invite_to(&cluster.store()).await.unwrap();
        for _ in 0..2 {
            cluster.run(MINUTE * 2, Duration::from_secs(1)).await;
            assert_eq!((cluster.problem(1), cluster.snapshots()), (None, 2));
            cluster.expect_whole(keys(&[2]).as_deref()).await;
            cluster.start(1, &[2]).await;
        }
    });
}

#[test]
fn an_unencrypted_backup_is_followed_by_an_encrypted_one() {
    simulate(async {
        let mut cluster = Cluster { max_age: MINUTE * 10, ..Cluster::new() };
        for id in 1..=3 {
            cluster.start(id, &[]).await;
        }
        cluster.run(MINUTE * 10, Duration::from_secs(1)).await;
        let before = cluster.unencrypted().await;
        for id in [3, 2, 1] {
            cluster.start(id, &[1]).await;
            cluster.run(MINUTE, Duration::from_secs(1)).await;
        }
        for id in 1..=3 {
            assert_eq!(cluster.problem(id), None);
        }
        let key = keys(&[1]);
        cluster.expect_whole(key.as_deref()).await;
        assert_eq!(cluster.snapshots(), 2);
        let added = cluster.unencrypted().await.len() - before.len();
        assert!(added <= 1, "{added} objects of the last moment before the change");
        // What was before can be restored by who wants that.
        let store = cluster.store();
        let mut location = Location::read(&store, key.as_deref()).await.unwrap();
        assert!(location.is_chain().await.unwrap() && location.histories[0].unreadable.is_some());
        let both = Keys::new(&[[1; 32]]).unwrap().allow_unencrypted();
        assert!(
            Location::read(&store, Some(&both)).await.unwrap().histories[0].unreadable.is_none()
        );
        cluster.run(MINUTE * 12, MINUTE).await;
        assert_eq!(cluster.unencrypted().await, [""; 0], "it expires");
    });
}

#[test]
fn an_outage_within_the_wal_leaves_no_gap() {
    simulate(async {
        let mut cluster = Cluster::new();
        cluster.start(1, &[]).await;
        for restarts in [false, true] {
            cluster.run(MINUTE, Duration::from_secs(1)).await;
            cluster.shared.lock().tails[&1].resize(0);
            cluster.store.has(Faults { is_away: true, ..Faults::default() });
            cluster.run(MINUTE, Duration::from_secs(4)).await;
            if restarts {
                cluster.start(1, &[]).await;
            }
            cluster.store.has(Faults::default());
            cluster.run(MINUTE * 2, MINUTE).await;
            cluster.expect_whole(None).await;
            assert_eq!(cluster.snapshots(), 1);
        }
    });
}

#[test]
fn idle_members_notice_a_store_that_fails() {
    let failing = [
        Faults { is_away: true, ..Faults::default() },
        Faults { never_answers: true, ..Faults::default() },
        Faults { refuses: vec!["/"], ..Faults::default() },
    ];
    for faults in failing {
        simulate(async {
            let mut cluster = Cluster::new();
            for id in 1..=2 {
                cluster.start(id, &[]).await;
            }
            let last_success = |id| cluster.running[&id].status.last_success.lock().unwrap();
            let are_stopped = || [1, 2].map(|id| last_success(id).elapsed() > LAG_MAX);
            cluster.put();
            for _ in 0..600 {
                tokio::time::sleep(Duration::from_secs(1)).await;
                assert_eq!(are_stopped(), [false; 2]);
            }
            cluster.store.has(faults.clone());
            tokio::time::sleep(LAG_MAX + Duration::from_secs(2)).await;
            assert_eq!(are_stopped(), [true, faults.is_away], "the others only fail writes");
        });
    }
}

#[test]
fn a_store_that_never_answers_does_not_keep_a_member_from_stopping() {
    simulate(async {
        let mut cluster = Cluster::new();
        cluster.start(1, &[]).await;
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        cluster.store.has(Faults { never_answers: true, ..Faults::default() });
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        assert!(cluster.lag(1) >= Duration::from_secs(59));
        let begin = tokio::time::Instant::now();
        cluster.stop(1).await;
        assert!(begin.elapsed() < Duration::from_secs(10), "{:?}", begin.elapsed());
    });
}

#[test]
fn followers_leave_a_slow_copy_to_its_writer() {
    simulate(async {
        let mut cluster = Cluster::new();
        // The log lacks these entries, so the followers lag until there is a copy.
        (0..3 * LOG_ENTRIES).for_each(|_| cluster.put());
        cluster.store.has(Faults { part_time: MINUTE, ..Faults::default() });
        for id in 1..=3 {
            cluster.start(id, &[]).await;
        }
        cluster.put();
        tokio::time::sleep(MINUTE * 3).await;
        assert_eq!(cluster.snapshots(), 1);
        cluster.expect_whole(None).await;
    });
}

#[test]
fn an_idle_cluster_whose_leader_does_not_write_replaces_its_writer() {
    simulate(async {
        let mut cluster = Cluster::new();
        for id in [2, 200] {
            cluster.start(id, &[]).await;
        }
        cluster.run(MINUTE * 2, MINUTE).await;
        let is_writing =
            |cluster: &Cluster, id| cluster.running[&id].status.is_writing.load(Ordering::Relaxed);
        tokio::time::sleep(MINUTE * 5).await;
        assert!(is_writing(&cluster, 2) && !is_writing(&cluster, 200));
        cluster.kill(2).await;
        tokio::time::sleep(MINUTE * 5).await;
        assert!(is_writing(&cluster, 200));
    });
}

#[test]
fn an_invitation_is_used_once_also_without_the_right_to_delete() {
    simulate(async {
        let mut cluster = Cluster::new();
        cluster.store.has(Faults { deletes_nothing: true, ..Faults::default() });
        place::invite_to(&cluster.store()).await.unwrap();
        for key in [1, 2] {
            cluster.start(1, &[key]).await;
            cluster.run(MINUTE, Duration::from_secs(1)).await;
        }
        assert!(cluster.problem(1).unwrap().contains("another key"));
    });
}

#[test]
fn a_bucket_costs_little() {
    for (pause, dollars_max) in [(HOUR, 2.6), (Duration::from_millis(200), 19.0)] {
        simulate(async {
            let mut cluster = Cluster::new();
            for id in 1..=3 {
                cluster.start(id, &[]).await;
            }
            cluster.run(MINUTE * 2, MINUTE).await;
            cluster.store.0.lock().requests.clear();
            cluster.run(HOUR, pause).await;
            let requests = cluster.store.0.lock().requests.clone();
            let count = |kind| f64::from(u32::try_from(requests[kind]).unwrap());
            // S3's prices for a million requests, and the hours of a month.
            let dollars = (5.0 * (count("PUT") + count("LIST")) + 0.4 * count("GET")) * 730.0 / 1e6;
            println!("{requests:?}: {dollars:.2} dollars a month");
            assert!(dollars < dollars_max, "{requests:?}");
        });
    }
}

#[test]
fn credentials_that_cannot_delete_are_enough_to_write() {
    simulate(async {
        let mut cluster = Cluster::new();
        cluster.store.has(Faults { deletes_nothing: true, ..Faults::default() });
        cluster.start(1, &[]).await;
        cluster.run(HOUR * 4, Duration::from_secs(20)).await;
        assert_eq!((cluster.failures(1), cluster.problem(1)), (0, None));
        let refused = cluster.store.0.lock().refused_deletes;
        assert!((2..=10).contains(&refused), "{refused} tries");
        cluster.expect_whole(None).await;
    });
}

#[test]
fn an_empty_directory_is_filled_while_the_member_runs_but_not_after_its_start() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("backup");
    simulate(async {
        let mut cluster = Cluster::new();
        cluster.directory = Some(path.clone());
        cluster.start(1, &[]).await;
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        cluster.expect_whole(None).await;

        // As if another file system were mounted on top.
        std::fs::rename(&path, parent.path().join("hidden")).unwrap();
        std::fs::create_dir(&path).unwrap();
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        assert_eq!(cluster.problem(1), None);
        cluster.expect_whole(None).await;

        std::fs::remove_dir_all(&path).unwrap();
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        assert!(cluster.problem(1).unwrap().contains("not at"), "{:?}", cluster.problem(1));
        assert!(!path.exists(), "nobody knows whether it belongs there");

        std::fs::create_dir(&path).unwrap();
        cluster.start(1, &[]).await;
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        assert!(cluster.problem(1).unwrap().contains("etcdutl backup init"));
        assert_eq!(std::fs::read_dir(&path).unwrap().count(), 0);
        crate::invite(path.to_str().unwrap()).await.unwrap();
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        assert_eq!(cluster.problem(1), None);
        cluster.expect_whole(None).await;
        assert_eq!(std::fs::read_dir(&path).unwrap().count(), 1, "the mark is removed");

        // The right one is back.
        std::fs::remove_dir_all(&path).unwrap();
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        std::fs::rename(parent.path().join("hidden"), &path).unwrap();
        cluster.run(MINUTE, Duration::from_secs(1)).await;
        assert_eq!(cluster.problem(1), None);
        cluster.expect_whole(None).await;
    });
}

#[test]
fn after_any_sequence_of_faults_the_backup_becomes_whole() {
    let seeds = std::env::var("SEEDS").map_or(6, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        simulate(async {
            let mut numbers = Numbers(seed);
            let mut cluster = Cluster::new();
            let mut key = 1;
            for id in 1..=3 {
                cluster.start(id, &[key]).await;
            }
            let mut older = InMemory::new();
            for _ in 0..12 {
                let id = numbers.below(3) + 1;
                match numbers.below(13) {
                    0 => cluster.lead(id),
                    1 => cluster.start(id, &[key]).await,
                    2 => cluster.start(3, &[]).await,
                    3 => older = cluster.store.copy_of_all(),
                    4 => cluster.store.replace_by(older.fork()),
                    5 => cluster.store.replace_by(InMemory::new()),
                    6 => cluster.store.has(Faults { is_away: true, ..Faults::default() }),
                    7 => cluster.store.has(Faults { deletes_nothing: true, ..Faults::default() }),
                    8 => cluster.store.has(Faults { keeps_nothing: true, ..Faults::default() }),
                    9 => {
                        let refuses = vec![["/log/", "/copies/"][usize::from(id == 1)]];
                        cluster.store.has(Faults { refuses, ..Faults::default() });
                    }
                    10 => cluster.shared.lock().has_no_quorum = numbers.below(2) == 0,
                    11 => cluster.shared.lock().cannot_copy = numbers.below(2) == 0,
                    _ => {
                        key += 1;
                        for id in 1..=3 {
                            cluster.start(id, &[key, key - 1, 1]).await;
                        }
                    }
                }
                let minutes = u32::try_from(numbers.below(10)).unwrap();
                cluster.run(MINUTE * minutes, Duration::from_secs(3)).await;
            }
            cluster.store.has(Faults::default());
            {
                let mut shared = cluster.shared.lock();
                (shared.has_no_quorum, shared.cannot_copy) = (false, false);
            }
            let all: Vec<u8> = (1..=key).rev().collect();
            for id in 1..=3 {
                cluster.start(id, &all).await;
            }
            cluster.run(MINUTE * 10, Duration::from_secs(3)).await;
            for id in 1..=3 {
                assert_eq!(cluster.problem(id), None, "seed {seed}");
                assert!(cluster.lag(id) < Duration::from_secs(10), "seed {seed}");
            }
            assert_eq!(cluster.unencrypted().await, [""; 0], "seed {seed}");
            let keys = keys(&all);
            cluster.expect_whole(keys.as_deref()).await;
            let store = cluster.store();
            for mut history in Location::read(&store, keys.as_deref()).await.unwrap().histories {
                history.verify().await.unwrap();
                assert!(
                    history.plan.faults().is_empty(),
                    "seed {seed}: {:?}",
                    history.plan.faults()
                );
            }
        });
    }
}
