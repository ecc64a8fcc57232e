//! What was written to a backup is restored as it was at each moment.

#![allow(clippy::unwrap_used, reason = "these are tests")]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prost::Message;
use retcd_api::etcdserverpb::{self as pb, InternalRaftRequest};
use retcd_api::raftpb::Entry;
use retcd_backup::restore::{Backup, Moment, Span, Work, restore};
use retcd_backup::writer::{self, Memory, Retention, Settings, Snapshot, Status, Writer};
use retcd_backup::{BackupLocation, Catalog, Error, History, Keys, Logged, Position, Store, Tail};
use retcd_bbolt::{PageSize, Writer as FileWriter};
use retcd_conversion::Recipient;
use retcd_state_machine::backend::Backend;
use retcd_state_machine::{Config, Reader, StateMachine};
use retcd_storage::backend::{LmdbBackend, Loader, Options};
use retcd_testkit::fixture::Numbers;

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

const CLUSTER_ID: u64 = 0xabc;

/// A member that applies entries, with a copy of the keys at each revision.
struct Member {
    state: Mutex<State>,
    reader: Reader,
    backend: Arc<LmdbBackend>,
    tail: Arc<Tail>,
    can_copy: AtomicBool,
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
        Arc::new(Member { state, reader, backend, tail, can_copy: AtomicBool::new(true) })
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
        // Each entry has a time of its own.
        let time_ms = writer::now_ms().max(state.past.last().map_or(0, |(_, time, _)| time + 1));
        self.tail.push(&entries, revision, time_ms);
        let keys = keys(&self.reader);
        state.past.push((revision, time_ms, keys));
        revision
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

    fn entry(&self, index: u64) -> Option<Logged> {
        let state = self.state.lock();
        let at = usize::try_from(index).unwrap().checked_sub(1)?;
        state.log.get(at).map(|entry| (entry.term, Some(entry.clone())))
    }

    async fn snapshot(&self) -> Result<Snapshot, Error> {
        if !self.can_copy.load(Ordering::Relaxed) {
            return Err(Error::Source("read the database".to_owned()));
        }
        let state = self.state.lock();
        while let Some(flush) = self.reader.take_flush(1 << 20).unwrap() {
            self.backend.commit(&flush.batch)?;
            self.reader.flushed(flush)?;
        }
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
        let time_ms = state.past.last().map_or_else(writer::now_ms, |(_, time, _)| *time);
        Ok(Snapshot {
            index: state.position.index,
            term: state.position.term,
            revision: self.reader.revision(),
            time_ms,
            file: Box::pin(tokio_stream::iter([Ok(file.into())])),
        })
    }

    fn memory(&self) -> Memory {
        Memory::default()
    }

    async fn remember_copy(&self, _: bool) {}
}

fn settings(keys: Option<Keys>) -> Settings {
    Settings {
        cluster_id: CLUSTER_ID,
        member_id: 1,
        keys: keys.map(Arc::new),
        copy_interval: Duration::ZERO,
        retention: Retention { age: Duration::from_secs(3600), copies: 0 },
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

#[test]
fn each_moment_comes_back_as_it_was() {
    let dir = tempfile::tempdir().unwrap();
    let key_file = dir.path().join("key");
    std::fs::write(&key_file, "00ff".repeat(16)).unwrap();
    let member = Member::new(dir.path());
    let store = Store::open(dir.path().join("backup").to_str().unwrap(), true).unwrap();
    let mut numbers = Numbers(1);
    runtime().block_on(async {
        let key = Keys::read(&key_file).unwrap();
        let writer = writer_of(&member, &store, Some(key));
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let running = tokio::spawn(writer.run(async { drop(stopped.await) }));
        for round in 0..30 {
            for _ in 0..20 {
                let key = format!("key/{}", numbers.below(20));
                match numbers.below(10) {
                    0 | 1 => member.delete(&key),
                    _ => member.put(&key, format!("{round} {}", numbers.below(1000))),
                };
            }
            if round == 15 {
                let compaction = pb::CompactionRequest {
                    revision: member.reader.revision() - 50,
                    ..Default::default()
                };
                member.propose(|request| request.compaction = Some(compaction));
            }
            tokio::time::sleep(Duration::from_millis(60)).await;
        }
        drop(stop);
        running.await.unwrap();
    });

    let key = Keys::read(&key_file).unwrap();
    runtime().block_on(async {
        let backup = Backup::all(&store, Some(&key)).await.unwrap().pop().unwrap();
        assert!(backup.catalog.copies.len() > 2, "{:?}", backup.catalog);
        backup.verify(&mut |error| panic!("{error}")).await.unwrap();
        let newest = member.reader.revision();
        // The log is there from the first entry on, before the first copy.
        let (first_revision, first_time, _) = member.state.lock().past[0].clone();
        let spans = backup.spans().await.unwrap();
        let [Span { first, last, copies }] = spans[..] else { panic!("{spans:?}") };
        assert_eq!((first.revision, first.time_ms), (1, first_time));
        assert_eq!((last.revision, copies), (newest, backup.catalog.copies.len()));
        let last_copy_ms = backup.catalog.copies.last().unwrap().time_ms();
        assert!(last.time_ms >= last_copy_ms, "{last:?}");
        for number in 0..12 {
            let (moment, expected) = match number % 3 {
                0 => {
                    let later = numbers.below(u64::try_from(newest - first_revision).unwrap());
                    let later = if number == 0 { 0 } else { later };
                    let wanted = first_revision + i64::try_from(later).unwrap();
                    (Moment::Revision(wanted), member.past(|revision, _| revision <= wanted))
                }
                1 => {
                    let (begin, end) = (first_time, writer::now_ms());
                    let wanted = begin
                        + i64::try_from(numbers.below(u64::try_from(end - begin).unwrap()))
                            .unwrap();
                    (Moment::Time(wanted), member.past(|_, time| time <= wanted))
                }
                _ => (Moment::Newest, keys(&member.reader)),
            };
            let to = tempfile::tempdir().unwrap();
            let restored = restore(
                &store,
                Some(&key),
                None,
                &moment,
                Work { dir: to.path(), keys: &retcd_storage::encryption::Keys::default() },
            )
            .await
            .unwrap();
            assert_eq!(restored.newest_revision, newest);
            let machine = StateMachine::open(restored.backend, Config::default()).unwrap();
            assert_eq!(machine.reader().revision(), restored.revision);
            assert_eq!(keys(&machine.reader()), expected, "{moment:?}");
        }
        let early = tempfile::tempdir().unwrap();
        let early = restore(
            &store,
            Some(&key),
            None,
            &Moment::Time(1),
            Work { dir: early.path(), keys: &retcd_storage::encryption::Keys::default() },
        )
        .await;
        assert!(matches!(early, Err(Error::TooEarly { .. })));
        let (late, to) = (Moment::Revision(newest + 1), tempfile::tempdir().unwrap());
        let late = restore(
            &store,
            Some(&key),
            None,
            &late,
            Work { dir: to.path(), keys: &retcd_storage::encryption::Keys::default() },
        )
        .await;
        assert!(matches!(late, Err(Error::TooLate { .. })));
        let refused = restore(
            &store,
            None,
            None,
            &Moment::Newest,
            Work { dir: to.path(), keys: &retcd_storage::encryption::Keys::default() },
        )
        .await;
        assert!(matches!(refused, Err(Error::Encrypted)));
    });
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

#[test]
fn entries_are_stored_together_also_while_more_come_in() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::new(dir.path());
    let location = dir.path().join("backup");
    let store = Store::open(location.to_str().unwrap(), true).unwrap();
    let writing = Arc::new(AtomicBool::new(true));
    let busy = std::thread::spawn({
        let (member, writing) = (member.clone(), writing.clone());
        move || {
            while writing.load(Ordering::Relaxed) {
                member.put("key", "value".to_owned());
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    });
    let begin = Instant::now();
    runtime().block_on(write(&store, &member, None, &|| ()));
    let pauses = begin.elapsed().as_millis() / 400;
    writing.store(false, Ordering::Relaxed);
    busy.join().unwrap();
    let log = location.join(format!("{CLUSTER_ID:x}/log"));
    let objects = std::fs::read_dir(log).unwrap().count();
    // One more before the first pause, and one at the end.
    assert!((2..=pauses + 2).contains(&(objects as u128)), "{objects} objects, {pauses} pauses");
}

/// The keys at a moment.
async fn restored(store: &Store, key: Option<&Keys>, moment: &Moment) -> Result<Pairs, Error> {
    let to = tempfile::tempdir().unwrap();
    let restored = restore(
        store,
        key,
        None,
        moment,
        Work { dir: to.path(), keys: &retcd_storage::encryption::Keys::default() },
    )
    .await?;
    let machine = StateMachine::open(restored.backend, Config::default()).unwrap();
    Ok(keys(&machine.reader()))
}

#[test]
fn a_deleted_key_comes_back_also_after_a_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::new(dir.path());
    let location = dir.path().join("backup");
    let store = Store::open(location.to_str().unwrap(), true).unwrap();
    let run = async |changes: &dyn Fn()| write(&store, &member, None, changes).await;
    runtime().block_on(async {
        run(&|| {
            member.put("a", "1".to_owned());
            member.put("lost", "precious".to_owned());
        })
        .await;
        run(&|| {
            member.delete("lost");
            member.put("a", "2".to_owned());
        })
        .await;
        // A later copy has no trace of it.
        run(&|| {
            let compaction = pb::CompactionRequest {
                revision: member.put("a", "3".to_owned()),
                ..Default::default()
            };
            member.propose(|request| request.compaction = Some(compaction));
            member.put("a", "4".to_owned());
        })
        .await;
        let histories = Catalog::histories(&store).await.unwrap();
        assert_eq!(histories, [History { cluster_id: CLUSTER_ID, earlier: 0 }]);
        let moment = Moment::BeforeDelete(b"lost".to_vec());
        let keys = restored(&store, None, &moment).await.unwrap();
        assert_eq!(keys[&b"lost"[..]], b"precious");
        assert_eq!(keys[&b"a"[..]], b"1");
        let never = Moment::BeforeDelete(b"a".to_vec());
        let refused = restored(&store, None, &never).await;
        assert!(matches!(refused, Err(Error::NeverDeleted { .. })));
    });
}

#[test]
fn a_backup_with_a_gap_is_behind_until_a_copy_closes_it() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::new(dir.path());
    let store = Store::open(dir.path().join("backup").to_str().unwrap(), true).unwrap();
    // More than waits for the backup in memory, and nothing of it is in the log any more.
    for _ in 0..18 {
        member.put("large", "x".repeat(4 << 20));
    }
    member.state.lock().log.clear();
    let put = || {
        member.put("a", "1".to_owned());
    };
    let lag = || member.tail.lag();
    runtime().block_on(async {
        member.can_copy.store(false, Ordering::Relaxed);
        write(&store, &member, None, &put).await;
        assert!(lag() > Duration::from_millis(900), "{:?}", lag());
        member.can_copy.store(true, Ordering::Relaxed);
        let is_whole = async {
            while lag() > Duration::ZERO {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        let run = writer_of(&member, &store, None).run(is_whole);
        tokio::time::timeout(Duration::from_secs(60), run).await.unwrap();
        assert_eq!(restored(&store, None, &Moment::Newest).await.unwrap(), keys(&member.reader));
    });
}

#[test]
fn a_cluster_that_is_created_again_begins_another_history() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path().join("backup").to_str().unwrap(), true).unwrap();
    let member = |name: &str| {
        let dir = dir.path().join(name);
        std::fs::create_dir(&dir).unwrap();
        Member::new(&dir)
    };
    let put = |member: &Member, prefix: &str, count: u32| {
        for number in 0..count {
            member.put(&format!("{prefix}/{number}"), String::new());
        }
    };
    let newest = async |key: Option<&Keys>| restored(&store, key, &Moment::Newest).await.unwrap();
    runtime().block_on(async {
        let first = member("first");
        write(&store, &first, None, &|| put(&first, "first", 9)).await;
        write(&store, &first, None, &|| put(&first, "again", 1)).await;
        let (time_ms, last_revision) = (writer::now_ms(), first.reader.revision());
        assert_eq!(newest(None).await.len(), 10);

        // Fewer entries, and as many.
        for (name, count) in [("second", 4), ("third", 10)] {
            let created = member(name);
            write(&store, &created, None, &|| put(&created, name, count)).await;
            assert_eq!(newest(None).await, keys(&created.reader));
        }
        let past = restored(&store, None, &Moment::Time(time_ms)).await.unwrap();
        assert_eq!(past, keys(&first.reader));
        let to = tempfile::tempdir().unwrap();
        let only = Some("abc".parse::<History>().unwrap());
        let oldest = restore(
            &store,
            None,
            only,
            &Moment::Newest,
            Work { dir: to.path(), keys: &retcd_storage::encryption::Keys::default() },
        )
        .await
        .unwrap();
        assert_eq!(oldest.revision, last_revision);

        // With a key nothing is added to what others may have written.
        std::fs::write(dir.path().join("key"), [7; 32]).unwrap();
        let keys_of_file = || Keys::read(&dir.path().join("key")).unwrap();
        let last = member("last");
        write(&store, &last, Some(keys_of_file()), &|| put(&last, "last", 3)).await;
        assert_eq!(newest(Some(&keys_of_file())).await, keys(&last.reader));
        let restore =
            async |keys: Keys| restored(&store, Some(&keys), &Moment::Time(time_ms)).await;
        let refused = restore(keys_of_file()).await;
        assert!(matches!(refused, Err(Error::Unencrypted { .. })));
        let past = restore(keys_of_file().allow_unencrypted()).await.unwrap();
        assert_eq!(past, keys(&first.reader));
        assert_eq!(Catalog::histories(&store).await.unwrap().len(), 4);
    });
}
