//! Restores as an operator makes them, and their oracles.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use retcd_api::etcdserverpb as pb;
use retcd_conversion::{NewCluster, restore_in_place};
use retcd_state_machine::backend::{Backend, Batch, Change, MemoryBackend};
use retcd_state_machine::cluster::first_members;
use retcd_state_machine::mvcc::RecordKey;
use retcd_state_machine::schema::Bucket;
use retcd_state_machine::{Config, StateMachine};
use retcd_storage::backend::{LmdbBackend, Options};
use retcd_storage::data_dir::{self, DataDir, Layout};
use retcd_storage::encryption;
use retcd_storage::new_data_dir::NewDataDir;
use tempfile::TempDir;
use tokio::time::sleep;

use super::cluster::{Cluster, KEYS, Pairs, State, true_ms};
use super::{SECOND, World};
use crate::plan::Location;
use crate::restore::{Deleted, Moment, Restored, Work, restore};
use crate::simulation::faulty_store::FaultyStore;
use crate::writer::Settings;
use crate::{Error, HistoryName};

/// A narrow bracket leaves this much doubt.
const TIME_ERROR_MAX_MS: i64 = 2000;
const BUMP: i64 = 1_000_000;

/// A restore that has succeeded, and whose data directory is not committed yet.
pub(super) struct Outcome {
    restored: Restored,
    keys: Pairs,
    layout: Layout,
    dir: NewDataDir,
    _root: TempDir,
}

impl World {
    /// Restores a random target while the cluster goes on.
    pub(super) async fn drill(&mut self) {
        self.check();
        let cluster = &self.clusters[self.numbers.index(self.clusters.len())];
        let (id, numbers) = (cluster.id(), &mut self.numbers);
        let (state, index) = cluster.with_states(|states| {
            let recent = [states.len(), states.len().min(60)][numbers.index(2)];
            let state = states[states.len() - 1 - numbers.index(recent)].clone();
            let first = states.iter().find(|it| it.revision == state.revision).unwrap();
            (state.clone(), first.entry.index)
        });
        let moment = match self.numbers.below(8) {
            0 => Moment::Newest,
            1 => Moment::BeforeDelete(Deleted::Key(self.numbers.below(KEYS).to_string().into())),
            2..5 => Moment::Revision(state.revision),
            _ => Moment::Time(state.time_ms + i64::try_from(self.numbers.below(4000)).unwrap()),
        };
        let holder = |world: &World| {
            let restorable = world.ledger.restorable(id);
            restorable.into_iter().rfind(|(_, range)| range.contains(&index)).map(|it| it.0)
        };
        let history = holder(self).filter(|_| self.numbers.below(3) > 0);
        let error = self.restore(&moment, history).await.err();
        self.check();
        if let Some(error) = error.filter(|_| matches!(moment, Moment::Revision(_))) {
            assert!(history.is_none() || holder(self) != history, "{moment:?} fails: {error}");
        }
    }

    /// All members are lost. The operator may restore an older state first, and then tries again.
    pub(super) async fn lose_cluster(&mut self) {
        self.cluster().kill_all();
        sleep(SECOND * 10).await;
        self.check();
        let (revision, parent) = (self.cluster().revision(), self.cluster().id());
        let lost = i64::try_from(self.numbers.below(45)).unwrap();
        let first = if lost < 30 { Moment::Revision(revision - lost) } else { Moment::Newest };
        let Ok(outcome) = self.restore(&first, None).await else { return self.resume() };
        let (forked_at, source) = (outcome.restored.point.revision, outcome.restored.history);
        let settings = self.settings.clone();
        let lacks_key = settings.keys.is_some() && self.numbers.below(3) == 0;
        let keys = settings.keys.clone().filter(|_| !lacks_key);
        self.start_restored(outcome, &Settings { keys, ..settings });
        if self.numbers.below(2) == 0 {
            self.work(10).await;
        }
        sleep(SECOND * 30).await;
        self.cluster().kill_all();
        self.check();
        let ends = self.ledger.restorable(parent).into_iter().map(|(_, range)| *range.end());
        let end = self.revision_at(parent, ends.max().unwrap_or(0));
        if let Ok(second) = self.restore(&Moment::Newest, None).await {
            let is_fork = second.restored.history.cluster_id != parent;
            assert!(
                !is_fork || source.cluster_id == parent && forked_at >= end,
                "a fork hides its parent"
            );
        }
        self.resume();
    }

    fn resume(&mut self) {
        let settings = self.settings.clone();
        self.cluster().restart_with(&settings);
    }

    fn cluster_with(&self, id: u64) -> &Cluster {
        self.clusters.iter().find(|cluster| cluster.id() == id).unwrap()
    }

    fn revision_at(&self, cluster_id: u64, index: u64) -> i64 {
        self.cluster_with(cluster_id).with_states(|states| {
            states.iter().rfind(|it| it.entry.index <= index).map_or(0, |it| it.revision)
        })
    }

    fn start_restored(&mut self, outcome: Outcome, settings: &Settings) {
        let Outcome { restored, keys, layout, dir, _root, .. } = outcome;
        let id = self.clusters.len() as u64 + 1;
        let members = first_members([("m", vec![format!("http://{id}")])].into_iter(), "");
        let new = NewCluster { id, own: members[0].id, members, fenced_cluster: None };
        let (first, plain) = (Some(self.cluster().revision() + BUMP), encryption::Keys::default());
        restore_in_place(restored.backend, dir.staging(), &new, first, &plain).unwrap();
        dir.commit().unwrap();
        let _member = DataDir::open(layout.clone()).unwrap();
        let database = LmdbBackend::open(&layout.backend_path(), Options::default()).unwrap();
        let database = in_memory(&database);
        assert_eq!(keys_in(Arc::new(database.copy())), keys);
        let (size, mut settings) = (self.cluster().size(), settings.clone());
        settings.identity.cluster_id = id;
        self.clusters.push(Cluster::start_from(&database, keys, size, &self.store, &settings));
    }

    /// Runs `etcdutl restore`, perhaps after attempts that were killed, and checks a success.
    pub(super) async fn restore(
        &mut self,
        moment: &Moment,
        history: Option<HistoryName>,
    ) -> Result<Outcome, Error> {
        // Memory makes the syncs cheap.
        let root = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).unwrap();
        let layout = Layout::new(root.path().join("data"), None);
        while self.numbers.below(4) == 0 {
            let (dir, store) =
                (NewDataDir::begin(layout.clone()).unwrap(), self.store.for_process());
            store.die_after(self.numbers.below(40));
            let attempt = self.attempt(&store, &dir, moment, history);
            drop(tokio::time::timeout(SECOND * 20, attempt).await);
            dir.abandon();
            let refusal = DataDir::open(layout.clone()).unwrap_err();
            assert!(matches!(refusal, data_dir::Error::Unfinished { .. }), "{refusal}");
        }
        self.check();
        let reachable: Vec<_> =
            self.clusters.iter().flat_map(|it| self.ledger.restorable(it.id())).collect();
        let dir = NewDataDir::begin(layout.clone()).unwrap();
        let result = self.attempt(&self.store.clone(), &dir, moment, history).await;
        println!("{}: {moment:?} {history:?}: {:?}", true_ms(), result.as_ref().map(|it| it.point));
        let restored = result?;
        let keys = keys_in(restored.backend.clone());
        let ends = reachable.iter().filter(|it| it.0 == restored.history).map(|it| *it.1.end());
        let last_index = ends.max().unwrap_or(0);
        self.judge(moment, &restored, &keys, last_index);
        if *moment == Moment::Newest {
            let end = self.revision_at(restored.history.cluster_id, last_index);
            assert!(restored.point.revision >= end, "the backup reaches revision {end}");
        }
        Ok(Outcome { restored, keys, layout, dir, _root: root })
    }

    async fn attempt(
        &mut self,
        store: &FaultyStore,
        dir: &NewDataDir,
        moment: &Moment,
        history: Option<HistoryName>,
    ) -> Result<Restored, Error> {
        let (store, keys) = (store.open(), self.settings.keys.clone());
        let mut location = match self.numbers.below(2) {
            0 => Location::read(&store, keys.as_deref()).await?,
            _ => Location::survey(&store, keys.as_deref()).await?,
        };
        history.map_or(Ok(()), |history| location.select(history))?;
        // A large database takes a while to load.
        sleep(Duration::from_secs([0, 0, 70][self.numbers.index(3)])).await;
        let (database, keys) = (dir.staging().backend_path(), encryption::Keys::default());
        let work = Work { database: &database, keys: &keys };
        restore(&mut location, moment, false, work).await
    }

    /// `last_index` is the end of the history when the restore began.
    fn judge(&self, moment: &Moment, restored: &Restored, keys: &Pairs, last_index: u64) {
        let (cluster, revision) =
            (self.cluster_with(restored.history.cluster_id), restored.point.revision);
        let true_times = match moment {
            Moment::Time(time_ms) => cluster.true_times_of(*time_ms),
            _ => Vec::new(),
        };
        cluster.with_states(|states| {
            let from = states.partition_point(|it| it.revision < revision);
            let (same, later) = states[from..]
                .split_at(states[from..].partition_point(|it| it.revision == revision));
            assert_eq!(*keys, same[0].keys, "revision {revision} has other keys");
            let records = restored.backend.count(Bucket::Key).unwrap();
            assert!(
                records <= same[0].records,
                "{records} records, instead of {}",
                same[0].records
            );
            match moment {
                Moment::Newest => {}
                Moment::Revision(wanted) => assert_eq!(revision, *wanted),
                Moment::BeforeDelete(Deleted::Key(key) | Deleted::Prefix(key)) => {
                    let lacks_key = |it: &State| !it.keys.contains_key(key);
                    assert!(keys.contains_key(key) && later.first().is_some_and(lacks_key));
                    let mut later = later.iter().take_while(|it| it.entry.index <= last_index);
                    assert!(
                        !later.any(|it| !lacks_key(it)) || !later.any(lacks_key),
                        "there is a later deletion"
                    );
                }
                Moment::Time(_) => {
                    let end_ms =
                        later.first().map_or(i64::MAX, |it| it.time_ms + TIME_ERROR_MAX_MS);
                    let is_right =
                        true_times.iter().any(|it| (same[0].time_ms..end_ms).contains(it));
                    assert!(
                        is_right,
                        "{moment:?} gives the state of {} to {end_ms}",
                        same[0].time_ms
                    );
                }
            }
        });
    }
}

fn keys_in(backend: Arc<dyn Backend>) -> Pairs {
    let reader = StateMachine::open(backend, Config::default()).unwrap().reader();
    let all =
        pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let answer = pb::RangeResponse::decode(&reader.range(&all).unwrap().body[..]).unwrap();
    answer.kvs.into_iter().map(|kv| (kv.key.to_vec(), kv.value.to_vec())).collect()
}

fn in_memory(database: &dyn Backend) -> MemoryBackend {
    let mut batch = Batch::default();
    for bucket in Bucket::ALL {
        let visit = &mut |key: &[u8], value: &[u8]| {
            match RecordKey::decode(key).filter(|_| bucket == Bucket::Key) {
                Some((at, is_tombstone)) => {
                    batch.records.push((RecordKey::new(at, is_tombstone), value.into()));
                }
                None => batch.changes.push(Change {
                    bucket,
                    key: key.into(),
                    value: Some(value.into()),
                }),
            }
            std::ops::ControlFlow::Continue(())
        };
        database.scan(bucket, &[], visit).unwrap();
    }
    let backend = MemoryBackend::new();
    backend.commit(&batch).unwrap();
    backend
}
