//! [`Cluster`]: members with real state machines and writers, and a model of their keys.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use prost::encoding::bytes as field;
use retcd_api::etcdserverpb::{self as pb, InternalRaftRequest, RequestHeader};
use retcd_api::membershippb::ClusterMemberAttrSetRequest;
use retcd_api::raftpb::Entry;
use retcd_state_machine::backend::{Backend, MemoryBackend, Size};
use retcd_state_machine::operations::CompactionStep;
use retcd_state_machine::schema::Bucket;
use retcd_state_machine::state_hash::state_hash;
use retcd_state_machine::{Config, StateMachine};
use retcd_storage::backend::stream::Encoder;
use retcd_storage::wal::Excerpt;
use retcd_testkit::fixture::Numbers;
use tokio_stream::Stream;
use tokio_util::task::AbortOnDropHandle;

use crate::simulation::excerpts;
use crate::simulation::faulty_store::FaultyStore;
pub(super) use crate::simulation::now_ms as true_ms;
use crate::writer::{Member, Memory, Settings, Snapshot, Writer};
use crate::{BackupLocation, Clocks, Error, Manifest, Position, Proof, Tail};

/// Entries that a member still has in its WAL.
const LOG_ENTRIES: u64 = 80;
/// The field `cluster_member_attr_set` of a request.
const PUBLICATION_TAG: u32 = 1301;
pub(super) const KEYS: u64 = 6;

pub(super) type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// The model's state after an entry.
#[derive(Debug, Clone, Default)]
pub(super) struct State {
    pub(super) entry: Entry,
    /// When the entry was committed, by a right clock.
    pub(super) time_ms: i64,
    pub(super) revision: i64,
    pub(super) keys: Pairs,
    /// The versions that the leader's database has after its compactions.
    pub(super) records: usize,
}

struct Node {
    backend: Arc<MemoryBackend>,
    machine: StateMachine,
    tail: Arc<Tail>,
    position: Position,
    is_cut_off: bool,
    /// By how much the clock is wrong, from a time on.
    offsets_ms: Vec<(i64, i64)>,
}

struct Shared {
    /// The first state is the one that the cluster began with.
    states: Vec<State>,
    nodes: Vec<Node>,
    leader: usize,
    term: u64,
    compacted: i64,
    has_key: bool,
    has_copy: bool,
}

pub(super) struct Cluster {
    shared: Arc<Mutex<Shared>>,
    store: FaultyStore,
    settings: Settings,
    writers: Vec<Option<(FaultyStore, AbortOnDropHandle<()>)>>,
}

impl Node {
    fn offset_ms(&self, time_ms: i64) -> i64 {
        self.offsets_ms.iter().rfind(|(from_ms, _)| *from_ms <= time_ms).map_or(0, |it| it.1)
    }

    fn now_ms(&self) -> i64 {
        true_ms() + self.offset_ms(true_ms())
    }

    fn apply(&mut self, entries: &[Entry]) {
        let Some(last) = entries.last() else { return };
        self.machine.apply(entries, |_| false, Duration::ZERO, &mut Vec::new()).unwrap();
        self.position = Position { term: last.term, index: last.index };
        let reader = self.machine.reader();
        self.tail.push(entries, reader.revision(), self.now_ms());
        while let Some(flush) = reader.take_flush(1 << 20).unwrap() {
            self.backend.commit(&flush.batch).unwrap();
            reader.flushed(flush).unwrap();
        }
        while let CompactionStep::Work(batch) = reader.compaction_step(1000).unwrap() {
            self.backend.commit(&batch).unwrap();
        }
    }
}

impl Shared {
    fn last(&self) -> &State {
        self.states.last().unwrap()
    }

    fn commit(&mut self, data: Vec<u8>, change: impl FnOnce(&mut Pairs) -> bool) {
        let mut state = self.last().clone();
        let index = state.entry.index + 1;
        state.entry = Entry { term: self.term, index, data: data.into(), ..Entry::default() };
        state.revision += i64::from(change(&mut state.keys));
        state.time_ms = true_ms();
        for node in self.nodes.iter_mut().filter(|node| !node.is_cut_off) {
            node.apply(std::slice::from_ref(&state.entry));
        }
        state.records = self.nodes[self.leader].backend.count(Bucket::Key).unwrap();
        self.states.push(state);
    }

    /// Each request has an ID of its own.
    fn request(&self) -> InternalRaftRequest {
        let id = true_ms().cast_unsigned() << 16 | self.last().entry.index;
        let header = Some(RequestHeader { id, ..RequestHeader::default() });
        InternalRaftRequest { header, ..InternalRaftRequest::default() }
    }

    fn publish(&mut self, member: usize) {
        let member_id = member as u64 + 1;
        let mut message =
            ClusterMemberAttrSetRequest { member_id, ..Default::default() }.encode_to_vec();
        self.nodes[member].machine.reader().history_record().declare(1, &mut message);
        let mut data = self.request().encode_to_vec();
        field::encode(PUBLICATION_TAG, &message, &mut data);
        self.commit(data, |_| false);
    }
}

impl Cluster {
    pub(super) fn bootstrap(size: usize, store: &FaultyStore, settings: &Settings) -> Self {
        Cluster::start_from(&MemoryBackend::new(), Pairs::new(), size, store, settings)
    }

    /// Starts a cluster whose members have this database, with these keys in it.
    pub(super) fn start_from(
        database: &MemoryBackend,
        keys: Pairs,
        size: usize,
        store: &FaultyStore,
        settings: &Settings,
    ) -> Self {
        let node = |_| {
            let backend = Arc::new(database.copy());
            let machine = StateMachine::open(backend.clone(), Config::default()).unwrap();
            let index = machine.reader().applied_index();
            let position = Position { term: index.min(1), index };
            let tail = Arc::new(Tail::new(position, machine.reader().revision()));
            Node { backend, machine, tail, position, is_cut_off: false, offsets_ms: Vec::new() }
        };
        let nodes: Vec<Node> = (0..size).map(node).collect();
        let (revision, Position { term, index }) =
            (nodes[0].machine.reader().revision(), nodes[0].position);
        let entry = Entry { term, index, ..Entry::default() };
        let records = database.count(Bucket::Key).unwrap();
        let shared = Shared {
            states: vec![State { entry, time_ms: true_ms(), revision, keys, records }],
            nodes,
            leader: 0,
            term: 2,
            compacted: revision,
            has_key: false,
            has_copy: false,
        };
        let mut cluster = Cluster {
            shared: Arc::new(Mutex::new(shared)),
            store: store.clone(),
            settings: settings.clone(),
            writers: (0..size).map(|_| None).collect(),
        };
        cluster.restart_with(settings);
        cluster
    }

    pub(super) fn id(&self) -> u64 {
        self.settings.identity.cluster_id
    }

    pub(super) fn size(&self) -> usize {
        self.writers.len()
    }

    pub(super) fn revision(&self) -> i64 {
        self.shared.lock().last().revision
    }

    pub(super) fn with_states<T>(&self, read: impl FnOnce(&[State]) -> T) -> T {
        read(&self.shared.lock().states)
    }

    /// The true times at which the cluster's clock showed this one. A quorum is always right.
    pub(super) fn true_times_of(&self, shown_ms: i64) -> Vec<i64> {
        let shared = self.shared.lock();
        let [node] = &shared.nodes[..] else { return vec![shown_ms] };
        let times = node.offsets_ms.iter().map(|(_, offset_ms)| shown_ms - offset_ms);
        let shows = |time_ms: &i64| time_ms + node.offset_ms(*time_ms) == shown_ms;
        times.filter(shows).chain([shown_ms]).collect()
    }

    pub(super) fn restart_with(&mut self, settings: &Settings) {
        self.settings = Settings { identity: self.settings.identity.clone(), ..settings.clone() };
        self.shared.lock().has_key = settings.keys.is_some();
        (0..self.size()).for_each(|member| self.start(member));
    }

    /// Kills the member's writer, and starts another one.
    pub(super) fn start(&mut self, id: usize) {
        self.kill_after(id, 0);
        let mut shared = self.shared.lock();
        let node = &mut shared.nodes[id];
        node.tail = Arc::new(Tail::new(node.position, node.machine.reader().revision()));
        // Every second start has memory for only a few entries.
        node.tail.resize(if node.position.index.is_multiple_of(2) { 400 } else { 1 << 20 });
        let (tail, store) = (node.tail.clone(), self.store.for_process());
        shared.publish(id);
        drop(shared);
        let member = Arc::new(SimulatedMember { id, shared: self.shared.clone() });
        let settings = Settings { member_id: 70 * id as u64, ..self.settings.clone() };
        let place = BackupLocation::of(store.open());
        let writer = Writer::new(place, member, tail, Arc::default(), settings);
        let task = tokio::spawn(writer.run(std::future::pending()));
        self.writers[id] = Some((store, AbortOnDropHandle::new(task)));
    }

    pub(super) fn kill_after(&self, member: usize, requests: u64) {
        self.writers[member].iter().for_each(|(store, _)| store.die_after(requests));
    }

    pub(super) fn kill_all(&mut self) {
        (0..self.size()).for_each(|member| self.kill_after(member, 0));
        self.writers.fill_with(|| None);
    }

    pub(super) fn deny_store(&self, is_denied: impl Fn(usize) -> bool) {
        for (member, writer) in self.writers.iter().enumerate() {
            if let Some((store, _)) = writer {
                store.deny(is_denied(member));
            }
        }
    }

    pub(super) fn lead(&self, member: usize) {
        let mut shared = self.shared.lock();
        (shared.leader, shared.term) = (member, shared.term + 1);
        shared.commit(Vec::new(), |_| false);
    }

    pub(super) fn cut_off(&self, member: usize) {
        if self.shared.lock().leader == member {
            self.lead((member + 1) % self.size());
        }
        self.shared.lock().nodes[member].is_cut_off = true;
    }

    pub(super) fn reconnect(&self, member: usize) {
        let Shared { states, nodes, .. } = &mut *self.shared.lock();
        let node = &mut nodes[member];
        let entries = states.iter().map(|state| state.entry.clone());
        node.apply(&entries.filter(|it| it.index > node.position.index).collect::<Vec<_>>());
        node.is_cut_off = false;
    }

    pub(super) fn set_clock(&self, member: usize, offset_ms: i64) {
        self.shared.lock().nodes[member].offsets_ms.push((true_ms(), offset_ms));
    }

    /// A put, a deletion or a compaction.
    pub(super) fn write(&self, numbers: &mut Numbers) {
        let mut shared = self.shared.lock();
        let (mut request, revision) = (shared.request(), shared.last().revision);
        let key = numbers.below(KEYS).to_string().into_bytes();
        match numbers.below(20) {
            0 if revision > shared.compacted => {
                shared.compacted = revision;
                request.compaction = Some(pb::CompactionRequest { revision, physical: false });
                shared.commit(request.encode_to_vec(), |_| false);
            }
            1 | 2 => {
                let delete =
                    pb::DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
                request.delete_range = Some(delete);
                shared.commit(request.encode_to_vec(), |keys| keys.remove(&key).is_some());
            }
            _ => {
                let value = format!("{} {revision}", self.id()).into_bytes();
                let (put_key, put_value) = (key.clone().into(), value.clone().into());
                request.put =
                    Some(pb::PutRequest { key: put_key, value: put_value, ..Default::default() });
                shared.commit(request.encode_to_vec(), |keys| {
                    keys.insert(key, value);
                    true
                });
            }
        }
    }
}

struct SimulatedMember {
    id: usize,
    shared: Arc<Mutex<Shared>>,
}

impl Member for SimulatedMember {
    fn is_leader(&self) -> bool {
        self.shared.lock().leader == self.id
    }

    async fn catch_up(&self) -> bool {
        !self.shared.lock().nodes[self.id].is_cut_off
    }

    fn read_wal(&self, after: u64, until: Position, _: usize) -> impl Stream<Item = Excerpt> {
        let shared = self.shared.lock();
        let applied = shared.nodes[self.id].position.index;
        let entries = shared.states.iter().map(|state| &state.entry);
        let wal = entries.filter(|it| it.index > 0 && it.index + LOG_ENTRIES >= applied);
        excerpts(&wal.cloned().collect::<Vec<_>>(), after, until)
    }

    async fn snapshot(&self) -> Result<Snapshot, Error> {
        let node = &self.shared.lock().nodes[self.id];
        let mut file = Vec::new();
        let mut encoder = Encoder::new(&mut file);
        node.backend.stream(&mut |item| {
            encoder.add(item, &mut file);
            ControlFlow::Continue(())
        })?;
        encoder.finish(&mut file);
        let (Position { term, index }, revision) =
            (node.position, node.machine.reader().revision());
        Ok(Snapshot { index, term, revision, file: Box::pin(tokio_stream::once(Ok(file.into()))) })
    }

    async fn hash(&self) -> Result<Proof, Error> {
        let node = &self.shared.lock().nodes[self.id];
        let hashed = state_hash(&|bucket, from, visit| node.backend.scan(bucket, from, visit))?;
        Ok(Proof { position: node.position, revision: hashed.revision, hash: hashed.hash })
    }

    fn clocks(&self) -> Clocks {
        let nodes = &self.shared.lock().nodes;
        let own = &nodes[self.id];
        let clock = |(id, node): (usize, &Node)| {
            (id == self.id || !own.is_cut_off && !node.is_cut_off).then(|| node.now_ms())
        };
        Clocks { own_ms: own.now_ms(), voters_ms: nodes.iter().enumerate().map(clock).collect() }
    }

    fn manifest(&self) -> Manifest {
        let history = self.shared.lock().nodes[self.id].machine.reader().history_record();
        Manifest { history, ..Manifest::default() }
    }

    fn key_count(&self) -> u64 {
        self.shared.lock().nodes[self.id].machine.reader().census().live_versions
    }

    fn database_size(&self) -> Size {
        Size { total_bytes: 30 << 20, in_use_bytes: 30 << 20 }
    }

    fn memory(&self) -> Memory {
        let Shared { has_key, has_copy, .. } = *self.shared.lock();
        Memory { is_encrypted: has_key, has_copy, ..Memory::default() }
    }

    async fn remember_copy(&self, _: bool) {
        let mut shared = self.shared.lock();
        if !shared.nodes[self.id].is_cut_off {
            shared.has_copy = true;
            shared.publish(self.id);
        }
    }
}
