//! Simulation of the members' comparison of their data, with members that apply an entry wrongly.
//!
//! The state machines and [`retcd_health::self_check`] run as they ship, with default settings. Raft
//! is reduced to one committed log, which members apply at their own pace: the other simulation
//! checks that, and takes every difference between members for a violation. Members crash, lose
//! requests, compact slowly and copy each other's databases, also diverged ones.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use prost::Message as _;
use retcd_api::etcdserverpb as pb;
use retcd_api::raftpb::Entry;
use retcd_checkers::Rng;
use retcd_health::hash_comparison::{Content, Digest};
use retcd_health::self_check::{
    Answer, Comparison, Environment, Lineage, Position, Refusal, SelfCheck, Settings, Subject,
    Verdict,
};
use retcd_state_machine::backend::{Backend, MemoryBackend};
use retcd_state_machine::mvcc::HashKv;
use retcd_state_machine::operations::CompactionStep;
use retcd_state_machine::{ReadError, Reader, Rejection, StateMachine};

use crate::member::{Flags, state_config};

const STEP: Duration = Duration::from_secs(2);
const FAULT_STEPS: u32 = 1000;
/// The longest time without faults in which a diverged member must be found.
const CALM_STEPS: u32 = 4000;
/// The steps after which a read barrier times out.
const BARRIER_STEPS: u32 = 20;
const SETTINGS: Settings = Settings {
    at_start: true,
    compaction_tick: Some(Duration::from_secs(60)),
    is_periodic: true,
    period: None,
};

/// Statistics of runs.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    pub injected: usize,
    pub confirmed: usize,
    pub replaced: usize,
    /// Members that were outvoted, and have not replaced themselves.
    pub stopped: usize,
    /// Those among them that were intact, and outvoted by copies of a diverged member.
    pub outvoted_by_copies: usize,
    pub alarms: usize,
}

struct Member {
    id: u64,
    is_voter: bool,
    backend: Arc<MemoryBackend>,
    machine: StateMachine,
    is_up: bool,
    /// It has applied an entry wrongly, or has the database of such a member.
    is_tainted: bool,
    lineage: Lineage,
}

impl Member {
    fn new(id: u64, is_voter: bool) -> Self {
        let (backend, lineage) = (Arc::new(MemoryBackend::new()), Lineage::new(true));
        let machine = open(&backend);
        Member { id, is_voter, backend, machine, is_up: true, is_tainted: false, lineage }
    }

    fn apply(&mut self, request: &pb::InternalRaftRequest) {
        let (index, data) = (self.machine.applied_index() + 1, request.encode_to_vec().into());
        let entry = Entry { index, term: 1, data, ..Entry::default() };
        self.machine.apply(&[entry], |_| true, Duration::ZERO, &mut Vec::new()).expect(IN_MEMORY);
    }

    fn store(&self) {
        let reader = self.machine.reader();
        if let Some(flush) = reader.take_flush(usize::MAX).expect(IN_MEMORY) {
            self.backend.commit(&flush.batch).expect(IN_MEMORY);
            reader.flushed(flush).expect(IN_MEMORY);
        }
        if let CompactionStep::Work(batch) = reader.compaction_step(20).expect(IN_MEMORY) {
            self.backend.commit(&batch).expect(IN_MEMORY);
        }
        reader.compaction_hash_step(20).expect(IN_MEMORY);
    }
}

const IN_MEMORY: &str = "memory does not fail";

fn open(backend: &Arc<MemoryBackend>) -> StateMachine {
    StateMachine::open(backend.clone(), state_config(false, Flags::default())).expect(IN_MEMORY)
}

fn digest(hash: HashKv) -> Digest {
    let HashKv { hash, compact_revision, hash_revision: revision, has_keys, .. } = hash;
    Digest { revision, content: Content::Hash { compact_revision, hash, has_keys: Some(has_keys) } }
}

fn put(key: u64, value: u64) -> pb::InternalRaftRequest {
    let (key, value) = (format!("k{key}").into(), value.to_string().into());
    let put = Some(pb::PutRequest { key, value, ..Default::default() });
    pb::InternalRaftRequest { put, ..Default::default() }
}

struct World {
    rng: Rng,
    now: Duration,
    log: Vec<pb::InternalRaftRequest>,
    /// Applies every entry correctly, at once.
    reference: Member,
    members: Vec<Member>,
    /// By the member that asked and the one that answered: whether the last answer was tainted.
    /// A member may receive an intact database before the verdict.
    answers: BTreeMap<(u64, u64), bool>,
    is_calm: bool,
    counts: Counts,
}

impl World {
    fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|it| it.id == id && it.is_up)
    }

    fn is_majority(&self, counts: impl Fn(&Member) -> bool) -> bool {
        let voters = || self.members.iter().filter(|it| it.is_voter);
        voters().filter(|it| counts(it)).count() > voters().count() / 2
    }

    /// Appends an entry. Some runs never compact, and some have no writes in the end.
    fn propose(&mut self, seed: u64) {
        if self.is_calm && seed.is_multiple_of(2) || !self.is_majority(|it| it.is_up) {
            return;
        }
        let mut request = pb::InternalRaftRequest::default();
        match self.rng.below(40) {
            0 if !seed.is_multiple_of(3) => {
                let revision =
                    self.reference.machine.reader().revision() - self.rng.below(3).cast_signed();
                request.compaction = Some(pb::CompactionRequest { revision, physical: false });
            }
            1 => {
                let (key, range_end) = ("k".into(), ["k3", "l"][self.rng.index(2)].into());
                request.delete_range =
                    Some(pb::DeleteRangeRequest { key, range_end, prev_kv: false });
            }
            2..10 => request = put(self.rng.below(6), self.rng.number()),
            10 => {}
            _ => return,
        }
        self.reference.apply(&request);
        self.log.push(request);
    }

    /// Lets a member apply entries, one of them wrongly if no member has diverged.
    fn advance(&mut self, slot: usize) {
        for _ in 0..self.rng.below(3) {
            let may_diverge = !self.is_calm && self.members.iter().all(|it| !it.is_tainted);
            let member = &mut self.members[slot];
            let applied =
                usize::try_from(member.machine.applied_index()).expect("the log is short");
            let Some(request) = self.log.get(applied) else { break };
            if may_diverge && self.rng.one_in(300) {
                // Another value, a revision too many or too few, or a missed compaction.
                let wrong = [put(self.rng.below(8), 0), pb::InternalRaftRequest::default()];
                member.apply(&wrong[self.rng.index(2)]);
                member.is_tainted = true;
                self.counts.injected += 1;
            } else {
                member.apply(request);
            }
        }
        if self.rng.one_in(3) {
            self.members[slot].store();
        }
    }

    fn copy_database(&mut self, from: usize, to: usize) {
        let (source, receiver) = (&self.members[from], &self.members[to]);
        let flushed = source.machine.reader().flushed_index();
        if source.is_up && source.is_voter && flushed > receiver.machine.applied_index() {
            let (backend, is_tainted) = (Arc::new(source.backend.copy()), source.is_tainted);
            let receiver = &mut self.members[to];
            receiver.machine.install(backend.clone()).expect(IN_MEMORY);
            (receiver.backend, receiver.is_tainted) = (backend, is_tainted);
        }
    }

    fn has_wrong_data(&self, member: &Member) -> bool {
        let hash = |it: &Member| digest(it.machine.reader().hash_kv(0).expect(IN_MEMORY));
        member.machine.applied_index() != self.reference.machine.applied_index()
            || hash(member).matches(&hash(&self.reference)) != Ok(true)
    }
}

/// A member, as the environment of its check.
struct Local {
    id: u64,
    reader: Reader,
    world: Rc<RefCell<World>>,
}

impl Local {
    /// Waits for some steps. Returns false if the message is lost.
    async fn send(&self) -> bool {
        poll_fn(|_| {
            let world = &mut *self.world.borrow_mut();
            if world.rng.one_in(2) {
                return Poll::Pending;
            }
            Poll::Ready(world.is_calm || !world.rng.one_in(30))
        })
        .await
    }
}

impl Environment for Local {
    fn id(&self) -> u64 {
        self.id
    }

    fn now(&self) -> Duration {
        self.world.borrow().now
    }

    fn hash_duration(&self) -> Duration {
        Duration::from_millis(100)
    }

    fn full_voters(&self) -> Vec<u64> {
        self.world.borrow().members.iter().filter(|it| it.is_voter).map(|it| it.id).collect()
    }

    fn position(&self) -> Position {
        let (revision, compact_revision) =
            (self.reader.revision(), self.reader.compacted_revision());
        Position { revision, compact_revision, generation: self.reader.generation() }
    }

    fn newest_compaction(&self) -> Option<Digest> {
        self.reader.compaction_hashes().first().copied().map(digest)
    }

    async fn catch_up(&self, member: u64) -> bool {
        if !self.send().await {
            return false;
        }
        let (index, mut steps) = (self.world.borrow().log.len() as u64, 0..BARRIER_STEPS);
        poll_fn(|_| match self.world.borrow().member(member) {
            Some(it) if it.machine.applied_index() >= index => Poll::Ready(true),
            Some(_) if steps.next().is_some() => Poll::Pending,
            _ => Poll::Ready(false),
        })
        .await
    }

    async fn hash(&self, member: u64, subject: Subject) -> Result<Answer, Refusal> {
        let is_sent = self.send().await;
        let answer = {
            let world = &mut *self.world.borrow_mut();
            let is_tainted =
                world.member(member).filter(|_| is_sent).ok_or(Refusal::Silent)?.is_tainted;
            world.answers.insert((self.id, member), is_tainted);
            let member = world.member(member).expect("it is up");
            let reader = member.machine.reader();
            let hash = match subject {
                Subject::Compaction(revision) => {
                    reader.stored_hash_kv(revision).ok_or(Refusal::Compacted)
                }
                Subject::Revision(revision) => {
                    reader.hash_kv(revision).map_err(|error| match error {
                        ReadError::Rejection(Rejection::FutureRevision { .. }) => {
                            Refusal::FutureRevision
                        }
                        _ => Refusal::Compacted,
                    })
                }
            };
            let is_independent = member.lineage.is_independent(reader.generation());
            hash.map(|it| Answer {
                digest: digest(it),
                current_revision: it.current_revision,
                is_independent,
            })
        };
        if self.send().await { answer } else { Err(Refusal::Silent) }
    }
}

/// A member's task, which ends with the first verdict that stops the member or the cluster.
type Task = Pin<Box<dyn Future<Output = Comparison>>>;

fn start_task(world: &Rc<RefCell<World>>, slot: usize) -> Task {
    let (id, reader) = {
        let member = &world.borrow().members[slot];
        (member.id, member.machine.reader())
    };
    let local = Local { id, reader, world: world.clone() };
    Box::pin(async move {
        let mut check = SelfCheck::new(SETTINGS, &local);
        loop {
            if let Some(comparison) = check.step(&local).await {
                let world = &mut *local.world.borrow_mut();
                world.members[slot].lineage.note(&comparison);
                match comparison.verdict {
                    Verdict::Confirmed => world.counts.confirmed += 1,
                    Verdict::Undecided => {}
                    Verdict::Outvoted { .. } | Verdict::NoMajority => return comparison,
                }
            }
            let mut once = 0..1;
            poll_fn(|_| if once.next().is_some() { Poll::Pending } else { Poll::Ready(()) }).await;
        }
    })
}

/// Runs one seed, and adds its statistics to `counts`.
///
/// # Errors
/// An intact member is accused, or a diverged one is not found.
pub fn simulate(seed: u64, counts: &mut Counts) -> Result<(), String> {
    let mut rng = Rng::from_seed(seed);
    let (voters, learners) = ([2, 3, 3, 3, 4, 5][rng.index(6)], rng.below(2));
    let members: Vec<_> = (1..=voters + learners).map(|id| Member::new(id, id <= voters)).collect();
    let (size, reference) = (members.len(), Member::new(0, false));
    let world = Rc::new(RefCell::new(World {
        rng,
        now: Duration::ZERO,
        log: Vec::new(),
        reference,
        members,
        answers: BTreeMap::new(),
        is_calm: false,
        counts: *counts,
    }));
    let mut tasks: Vec<_> = (0..size).map(|slot| Some(start_task(&world, slot))).collect();
    let result = run(seed, &world, &mut tasks);
    *counts = world.borrow().counts;
    result.map_err(|violation| format!("seed {seed}: {violation}"))
}

fn run(seed: u64, shared: &Rc<RefCell<World>>, tasks: &mut [Option<Task>]) -> Result<(), String> {
    for step in 0..FAULT_STEPS + CALM_STEPS {
        {
            let world = &mut *shared.borrow_mut();
            (world.now, world.is_calm) = (step * STEP, step >= FAULT_STEPS);
            world.propose(seed);
            if world.is_calm && step.is_multiple_of(20) && is_settled(world) {
                return Ok(());
            }
        }
        for (slot, task) in tasks.iter_mut().enumerate() {
            if !disturb(&mut shared.borrow_mut(), slot) {
                *task = None;
                continue;
            }
            let polled = task.get_or_insert_with(|| start_task(shared, slot)).as_mut();
            if let Poll::Ready(comparison) = polled.poll(&mut Context::from_waker(Waker::noop())) {
                *task = None;
                if judge(&mut shared.borrow_mut(), slot, &comparison, step)? {
                    return Ok(());
                }
            }
        }
    }
    Err("a diverged member is not found".to_owned())
}

/// Injects a member's faults, and lets it work. Returns whether it runs.
fn disturb(world: &mut World, slot: usize) -> bool {
    let is_up = world.members[slot].is_up;
    if is_up && !world.is_calm && world.rng.one_in(300) {
        world.members[slot].is_up = false;
    } else if !is_up && (world.is_calm || world.rng.one_in(30)) {
        let member = &mut world.members[slot];
        member.backend = Arc::new(member.backend.copy());
        (member.machine, member.lineage) = (open(&member.backend), Lineage::new(false));
        member.is_up = true;
    } else if is_up {
        if !world.is_calm && world.rng.one_in(10) {
            let from = world.rng.index(world.members.len());
            world.copy_database(from, slot);
        }
        world.advance(slot);
    }
    world.members[slot].is_up
}

/// Whether all members have the right data, or nothing can tell that all voters have wrong data.
fn is_settled(world: &World) -> bool {
    world.members.iter().all(|it| !world.has_wrong_data(it))
        || world.members.iter().all(|it| it.is_tainted || !it.is_voter)
}

/// Checks a verdict against the truth, and replaces an outvoted member. Returns true if the run
/// ends, because an operator must decide.
fn judge(
    world: &mut World,
    slot: usize,
    comparison: &Comparison,
    step: u32,
) -> Result<bool, String> {
    let Member { id, is_voter, is_tainted, .. } = world.members[slot];
    let was_tainted = |it: &Member| {
        if it.id == id { is_tainted } else { world.answers.get(&(id, it.id)) == Some(&true) }
    };
    let has_intact_majority = world.is_majority(|it| !was_tainted(it));
    let is_outvoted_by_copies =
        world.is_majority(|it| was_tainted(it) && comparison.differing.contains(&it.id));
    let accuses = || Err(format!("step {step}: member {id} is intact, and gets {comparison:?}"));
    let Verdict::Outvoted { is_replaceable } = comparison.verdict else {
        world.counts.alarms += 1;
        return if has_intact_majority { accuses() } else { Ok(true) };
    };
    world.counts.replaced += usize::from(is_replaceable);
    world.counts.stopped += usize::from(!is_replaceable);
    if !is_tainted {
        world.counts.outvoted_by_copies += 1;
        return if is_replaceable || !is_outvoted_by_copies { accuses() } else { Ok(true) };
    }
    let next = world.members.iter().map(|it| it.id).max().unwrap_or(0) + 1;
    world.members[slot] = Member::new(next, is_voter);
    Ok(false)
}
