//! Simulated member: the commit path, the state machine and the watch hub as they are shipped, driven step by step.
//!
//! Everything that a crash loses is in a [`Process`]. What the server's threads do at the same time is done here in small
//! steps, whose order follows from the seed: messages, ticks and often turns of the commit loop go on during a
//! simulated sync, and a batch for the database is taken in one step and committed in a later one.

pub(crate) mod calls;
mod environments;
mod renewals;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use retcd_api::etcdserverpb as pb;
use retcd_api::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use retcd_api::raftpb::{ConfChange, Message};
use retcd_api::walpb;
use retcd_consensus::{Config, InitialState};
use retcd_replica::{
    Apply, Command, CommitLoop, DatabaseEnvironment, DatabaseWriter, EarlyElection,
    FLUSH_BYTES_MAX, Progress, Proposal, Replica, Requests, SyncSettings, VacancyRequest, Waiter,
    Write, commit_loop, leases, start, with_snapshot,
};
use retcd_state_machine::backend::{Failure, MemoryBackend};
use retcd_state_machine::cluster::{MemberKind, Vacancy};
use retcd_state_machine::watch::{self, Hub};
use retcd_state_machine::{Config as StateConfig, LongEntry, Reader, StateMachine, lease};

use self::calls::Calls;
pub(crate) use self::environments::Around;
use self::environments::Database;
use self::renewals::Renewals;
use crate::Plan;
use crate::disk::{Disk, Opened, StartError};
use crate::encryption::SECRET;
use crate::environment::{
    CALL_STEPS_MAX, CLOCK_RATE_MAX, CLOCK_RATE_MIN, ELECTION_STEPS, Environment, Reply,
    STEPS_PER_TICK, clock,
};

/// Applied entries that stay in Raft's memory for members that lag.
const CATCH_UP_ENTRIES: u64 = 20;
/// Applied entries between two snapshots of the log.
const SNAPSHOT_ENTRIES: u64 = 30;
/// Between one and two steps.
const BORDERLINE_SYNC: Duration = Duration::from_millis(15);

/// What members may differ in.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Flags {
    pub(crate) kind: MemberKind,
    pub(crate) is_shadow: bool,
    pub(crate) priority: u32,
    /// Old segments of an arbiter's log that stay; 0 for all.
    pub(crate) segments_kept: usize,
}

impl Flags {
    pub(crate) fn is_arbiter(self) -> bool {
        self.kind == MemberKind::Arbiter
    }
}

pub(crate) struct Member {
    pub(crate) id: u64,
    pub(crate) flags: Flags,
    pub(crate) disk: Disk,
    pub(crate) process: Option<Process>,
    /// Number of starts.
    incarnations: u64,
    /// It does nothing before this step, and does not know it.
    paused: u64,
    /// It was removed from the cluster and never comes back.
    pub(crate) is_removed: bool,
}

pub(crate) struct Process {
    pub(crate) id: u64,
    /// Number of this start of the member.
    pub(crate) incarnation: u64,
    pub(crate) replica: Arc<Replica<u64>>,
    commit: CommitLoop<u64>,
    writer: DatabaseWriter,
    pub(crate) reader: Reader,
    pub(crate) hub: Hub,
    /// A write of the log beside which turns are taken.
    write: Option<Write>,
    /// The writes of the log threads, and the steps at which they reach the disk.
    offloaded: Vec<(Write, u64)>,
    /// Its syncs are slow until they are offloaded, and then often fast, so the mode changes with writes in flight.
    has_borderline_disk: bool,
    /// An apply beside which turns are taken, and the step at which it ends.
    apply: Option<(Apply<u64>, u64)>,
    /// The commit loop's sync, and the storage thread's commit, end at these steps.
    synced_at: u64,
    committed_at: u64,
    /// Its leader's process has ended.
    pub(crate) early_election: Option<EarlyElection>,
    pub(crate) local: Local,
}

/// What a process has besides the parts that ship.
#[allow(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(crate) struct Local {
    id: u64,
    pub(crate) flags: Flags,
    /// The term of its last tick, and since when it has led in it.
    led: (u64, u64),
    started_at: u64,
    /// Speed of its clock, per mille, and by how much it has jumped.
    clock_rate: u64,
    clock_ahead: u64,
    /// Ticks of Raft's clock so far.
    ticks: u64,
    /// Entries wait for room in the log.
    is_log_full: bool,
    pub(crate) hung_disk: Option<HungDisk>,
    has_stamps: bool,
    /// Only a host that returns to a cluster of two voters looks at it.
    publishes_name: bool,
    last_id: u64,
    /// When the next read round is due, on its clock.
    read_round_at: Option<Duration>,
    requests: Requests<u64>,
    renewals: Renewals,
    calls: Calls,
    /// Until the next post.
    replies: Vec<(u64, Reply)>,
    /// The storage thread waits while a received database is installed.
    is_installing: bool,
    /// Saved snapshots whose records the commit loop has to write.
    saved: Vec<walpb::Snapshot>,
    /// The database may get the entries up to this one.
    logged_index: u64,
    /// A received database was installed, and the storage thread does not know yet.
    installed: Option<u64>,
    /// Up to this revision the history was compared.
    seen_revision: i64,
    /// Ids of removed members.
    pub(crate) removed: BTreeSet<u64>,
    pub(crate) is_removed: bool,
}

/// A disk that completes no write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HungDisk {
    Log,
    Database,
}

impl Member {
    /// A member of a new cluster, or one that joins with an empty disk.
    pub(crate) fn new(id: u64, plan: &Plan, initial: &InitialState) -> Self {
        let disk = Disk::new(plan.seed ^ id << 32, initial, plan.protects);
        Member {
            id,
            flags: Flags::default(),
            disk,
            process: None,
            incarnations: 0,
            paused: 0,
            is_removed: false,
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.process.is_some()
    }

    pub(crate) fn serves_clients(&self) -> bool {
        self.is_up() && !self.flags.is_arbiter()
    }

    /// Until when it is paused, if it is.
    pub(crate) fn paused_until(&self, now: u64) -> Option<u64> {
        Some(self.paused).filter(|until| *until > now)
    }

    pub(crate) fn pause(&mut self, until: u64) {
        self.paused = until;
    }

    pub(crate) fn move_clock(&mut self, steps: u64) {
        if let Some(process) = &mut self.process {
            process.local.clock_ahead += steps;
        }
    }

    pub(crate) fn start(&mut self, environment: &mut Environment) -> Result<(), StartError> {
        self.incarnations += 1;
        self.paused = 0;
        if let Some(file) = self.disk.readable_file() {
            environment
                .checkers
                .violations
                .push(format!("member {}: {file} is not encrypted", self.id));
        }
        let opened = self.disk.open()?;
        let lost = opened.lost;
        self.process =
            Some(Process::new(self.id, self.flags, self.incarnations, opened, environment)?);
        if let Some(index) = lost {
            let text = format!("member {} has lost entry {index}, which was synced", self.id);
            environment.checkers.violations.push(text);
        }
        Ok(())
    }

    /// The process ends; what it has written stays.
    pub(crate) fn end(&mut self) {
        self.process = None;
        self.disk.end_process();
    }

    /// Power failure. A write that was on its way to the disk may have come anywhere.
    pub(crate) fn crash(&mut self, environment: &mut Environment) {
        let Some(mut process) = self.process.take() else { return };
        let has_write = process.write.is_some()
            || process.commit.has_to_write()
            || !process.offloaded.is_empty();
        if has_write && environment.rng.one_in(2) {
            let fs = self.disk.fs.clone();
            fs.stop_at(fs.operations() + environment.rng.below(8));
            while !process.offloaded.is_empty() {
                let next = environment.rng.index(process.offloaded.len());
                process.offloaded.swap_remove(next).0.run();
            }
            // It ends with an error if the power fails before all is written.
            let _ = process.write_and_turn(&mut self.disk, environment);
        }
        drop(process);
        self.disk.crash();
    }

    /// The process with its disk.
    pub(crate) fn parts(&mut self) -> (&mut Process, &mut Disk) {
        (self.process.as_mut().expect("the member is up"), &mut self.disk)
    }
}

/// Small limits, so that values are evicted, history is trimmed, and flushes have several parts.
pub(crate) fn state_config(has_checkpoints: bool, flags: Flags) -> StateConfig {
    StateConfig {
        quota_bytes: None,
        cache_bytes: 300,
        history_bytes: 600,
        lease: lease::Config {
            min_ttl_secs: 1,
            checkpoint_interval: Duration::from_secs(if has_checkpoints { 1 } else { 1000 }),
            revoke_retry: Duration::from_secs(2),
        },
        answer_bytes_max: usize::MAX,
        learners_max: 1,
        token_ttl: Duration::from_secs(300),
        holds_keys: !flags.is_arbiter(),
    }
}

impl Process {
    fn new(
        id: u64,
        flags: Flags,
        incarnation: u64,
        opened: Opened,
        environment: &mut Environment,
    ) -> Result<Self, StartError> {
        let Opened { wal, snapshots, snapshot, initial, log_bytes, database, .. } = opened;
        let machine =
            StateMachine::open(database, state_config(environment.plan.has_checkpoints, flags))
                .expect("a backend that was committed can be opened");
        let reader = machine.reader();
        // Small limits, so that many messages and full windows happen.
        let config = Config {
            max_message_bytes: 600,
            max_inflight: if environment.plan.round_trip_ms.is_some() { 64 } else { 4 },
            is_arbiter: flags.is_arbiter(),
            priority: flags.priority,
            ..Config::new(id, environment.rng.number())
        };
        let mut raft = start::start_raft(&config, initial, &machine)
            .map_err(|error| StartError::Damaged(error.to_string()))?;
        if environment.plan.seed % 3 == 1 && !config.seed.is_multiple_of(4) {
            // The checks of availability need a window that lasts for a round trip.
            let scale = if environment.plan.round_trip_ms.is_none() { 1 } else { 200 };
            let window_bytes = scale * (200 + config.seed % 2000);
            let (capacity_bytes, is_short) = (10 * window_bytes, environment.plan.seed % 15 == 4);
            raft.set_memory(retcd_consensus::Memory {
                limit_bytes: u64::MAX,
                capacity_bytes,
                credit_bytes: if is_short { 2 * window_bytes } else { capacity_bytes },
                window_bytes,
            });
        }
        if flags.is_shadow {
            raft.forbid_campaigns();
        }
        if let Some(recorder) = &environment.recorder {
            raft.keep_journal(recorder.journal());
        }
        let replica = Arc::new(Replica::new(raft, reader.clone(), clock(ELECTION_STEPS)));
        let hub = watch::Config {
            cluster_id: 1,
            member_id: id,
            fragment_bytes: usize::MAX,
            stream_buffer_bytes: 400,
            hub_buffer_bytes: usize::MAX,
        };
        // Writes are offloaded never, always, or depending on their durations.
        let slow_from = [Duration::MAX, Duration::ZERO, BORDERLINE_SYNC][environment.rng.index(3)];
        let settings = commit_loop::Settings {
            catch_up_entries: if flags.is_arbiter() { 0 } else { CATCH_UP_ENTRIES },
            // Some processes evict nearly all entries, and read them from the WAL.
            catch_up_bytes: if config.seed.is_multiple_of(4) { 200 } else { usize::MAX },
            request_timeout: clock(CALL_STEPS_MAX),
            sync: SyncSettings {
                is_unsynced: false,
                slow_from,
                interval: clock(environment.rng.below(3)),
            },
            group_wait: clock(3),
            notice_wait: clock(2),
        };
        let removed: BTreeSet<u64> = reader.removed_members().into_iter().collect();
        environment.checkers.opened(id, flags, &reader);
        Ok(Process {
            id,
            incarnation,
            commit: CommitLoop::new(replica.clone(), machine, wal, snapshots.clone(), settings),
            writer: DatabaseWriter::new(reader.clone(), snapshots, snapshot.index, log_bytes),
            hub: Hub::new(hub, reader.revision()),
            write: None,
            offloaded: Vec::new(),
            has_borderline_disk: slow_from == BORDERLINE_SYNC,
            apply: None,
            early_election: None,
            synced_at: 0,
            committed_at: 0,
            local: Local {
                id,
                flags,
                led: (0, 0),
                started_at: environment.now,
                clock_rate: if environment.plan.has_bad_clocks {
                    CLOCK_RATE_MIN + id * 37 % (CLOCK_RATE_MAX - CLOCK_RATE_MIN + 1)
                } else {
                    1000
                },
                clock_ahead: 0,
                ticks: 0,
                is_log_full: false,
                hung_disk: None,
                has_stamps: environment.plan.protects,
                publishes_name: environment.plan.has_newcomers,
                last_id: id << 48 | incarnation << 32,
                read_round_at: None,
                requests: Requests::default(),
                renewals: Renewals::default(),
                calls: Calls::new(),
                replies: Vec::new(),
                is_installing: false,
                saved: Vec::new(),
                logged_index: reader.applied_index(),
                installed: None,
                seen_revision: reader.revision(),
                is_removed: removed.contains(&id),
                removed,
            },
            replica,
            reader,
        })
    }

    /// The member's monotonic clock.
    pub(crate) fn clock(&self, now: u64) -> Duration {
        self.local.clock(now)
    }

    /// How many ticks of Raft's clock are due. After a pause all come at once, which is harsher than the server's clock.
    pub(crate) fn ticks(&mut self, now: u64) -> u64 {
        if !self.replica.raft().is_leader() || self.replica.raft().term() != self.local.led.0 {
            self.local.led = (self.replica.raft().term(), now);
        }
        // Clocks are not in phase.
        let due = (self.local.elapsed(now) + self.id * 3) / STEPS_PER_TICK;
        due - std::mem::replace(&mut self.local.ticks, due)
    }

    /// Runs something on the replica, with its environment.
    pub(crate) fn with<T>(
        &mut self,
        disk: &mut Disk,
        environment: &mut Environment,
        run: impl FnOnce(&Replica<u64>, &mut Around<'_>) -> T,
    ) -> T {
        let result = run(&self.replica, &mut self.local.on(&self.reader, disk, environment));
        environment.checkers.leads(self.id, &self.replica.raft());
        result
    }
}

/// Calls.
impl Process {
    pub(crate) fn propose(&mut self, call: u64, request: pb::InternalRaftRequest, now: u64) {
        self.local.propose(Some(call), request, None, now);
    }

    /// Proposes a request whose answer nobody waits for.
    pub(crate) fn propose_detached(&mut self, request: pb::InternalRaftRequest, now: u64) {
        self.local.propose(None, request, None, now);
    }

    /// Publishes the member, as it does after its start, with a level of rules; 0 for a program that knows none.
    pub(crate) fn publish(&mut self, rules_level: u32, now: u64) {
        let publish = ClusterMemberAttrSetRequest {
            member_id: self.id,
            member_attributes: self
                .local
                .publishes_name
                .then(|| Attributes { name: format!("m{}", self.id), client_urls: Vec::new() }),
            rules_level,
            is_arbiter: self.local.flags.is_arbiter(),
            ..ClusterMemberAttrSetRequest::default()
        };
        let request = pb::InternalRaftRequest {
            cluster_member_attr_set: Some(publish),
            ..pb::InternalRaftRequest::default()
        };
        self.local.propose(None, request, None, now);
    }

    pub(crate) fn propose_change(&mut self, call: u64, mut change: ConfChange, now: u64) {
        change.id = self.local.new_id();
        let waiter = self.local.waiter(call, now);
        self.local.requests.commands.push(Command::ChangeMembers { change, waiter });
    }

    /// Replies when this member's state has everything that was acknowledged to any client before the call.
    pub(crate) fn read_barrier(
        &mut self,
        call: u64,
        disk: &mut Disk,
        environment: &mut Environment,
    ) {
        if self.replica.is_linearizable() {
            environment.reply(call, Reply::ReadReady);
        } else {
            self.with(disk, environment, |replica, around| replica.join_reads(call, around));
        }
    }

    /// Asks this member for the place of a newcomer. Returns the member that it has decided to remove, too.
    pub(crate) fn vacancy_for(
        &mut self,
        request: VacancyRequest,
        after: Option<Duration>,
        now: u64,
    ) -> (Vacancy, Option<u64>) {
        let (place, removal) = self.replica.vacancy_for(request, after, self.clock(now));
        self.local.requests.commands.extend(removal.map(Command::RemoveAbsent));
        (place, removal.map(|removal| removal.member))
    }

    /// An arbiter that leads reads entries from its disk for a member that lags.
    pub(crate) fn send_missing_entries(&mut self, disk: &mut Disk, environment: &mut Environment) {
        let Some(missing) = self.replica.raft().missing_entries() else { return };
        let Some(excerpt) = disk.excerpt(missing) else { return };
        environment.newcomers.entries_of_arbiters += excerpt.entries.len();
        self.with(disk, environment, |replica, around| {
            let mut raft = replica.raft();
            raft.send_missing(missing, excerpt.before, excerpt.entries);
            replica.react(raft, around);
        });
    }

    /// A leader reads entries from its WAL for the members that lag.
    pub(crate) fn send_evicted_entries(&mut self, disk: &mut Disk, environment: &mut Environment) {
        let all = self.replica.raft().evicted_entries();
        for wanted in all {
            let entries = disk.evicted(wanted);
            self.with(disk, environment, |replica, around| {
                let mut raft = replica.raft();
                match entries {
                    Some(entries) => raft.send_evicted(wanted, entries),
                    None => raft.compact_log(wanted.first),
                }
                replica.react(raft, around);
            });
        }
    }

    pub(crate) fn expire_leases(&mut self, environment: &mut Environment) {
        let Some(term) = self.replica.leading_term() else { return };
        let now = environment.now;
        let clock = self.clock(now);
        let Process { reader, local, .. } = self;
        leases::revoke_expired(reader, clock, |revoke| local.expire(revoke, term, environment));
        if environment.plan.has_checkpoints {
            leases::write_checkpoints(reader, clock, |checkpoint| {
                let lease_checkpoint = Some(checkpoint);
                let request = pb::InternalRaftRequest { lease_checkpoint, ..Default::default() };
                local.propose(None, request, Some(term), now);
            });
        }
    }
}

/// Threads.
impl Process {
    /// The commit thread, and beside some of its writes the thread that takes turns meanwhile.
    ///
    /// # Errors
    /// The process must end.
    pub(crate) fn commit(
        &mut self,
        disk: &mut Disk,
        environment: &mut Environment,
    ) -> Result<(), Failure> {
        let (step, now) = (environment.now, self.clock(environment.now));
        let around = &mut self.local.on(&self.reader, disk, environment);
        if around.local.read_round_at.take_if(|due| *due <= now).is_some() {
            self.replica.begin_read_round(around);
        }
        let hangs = around.local.hung_disk == Some(HungDisk::Log);
        for (mut write, _) in
            self.offloaded.extract_if(.., |(_, ends_at)| *ends_at <= step && !hangs)
        {
            write.run();
            self.commit.end_write(write, around)?;
        }
        if self.synced_at <= environment.now && !hangs {
            let progress = self.write_and_turn(disk, environment)?;
            if matches!(progress, Progress::Idle { has_unwritten: true, .. })
                && environment.rng.one_in(10)
            {
                self.commit.write_commit_index();
            }
        } else if self.write.is_some() || hangs {
            self.commit.turn(&mut self.local.on(&self.reader, disk, environment))?;
        } else {
            return Ok(());
        }
        self.apply(disk, environment)?;
        environment.checkers.leads(self.id, &self.replica.raft());
        if self.commit.has_to_write() {
            let stalls = !environment.is_calm && environment.rng.one_in(60);
            let mut steps = environment.rng.below(if stalls { 200 } else { 5 });
            if self.has_borderline_disk && !self.commit.offloads() {
                steps = steps.max(2);
            }
            let ends_at = environment.now + steps;
            // Turns are taken beside most slow writes, and some fast ones.
            let has_turns =
                environment.rng.one_in(4) != stalls || self.has_borderline_disk || hangs;
            let around = &mut self.local.on(&self.reader, disk, environment);
            if self.commit.offloads() {
                self.offloaded
                    .extend(self.commit.begin_write(around)?.map(|write| (write, ends_at)));
            } else {
                self.synced_at = ends_at;
                self.write = if has_turns { self.commit.begin_write(around)? } else { None };
            }
        }
        if let Some(index) = self.local.installed.take() {
            self.writer.forget();
            self.writer.installed(index);
        }
        Ok(())
    }

    /// Applies what is committed, unless an apply is slow.
    fn apply(&mut self, disk: &mut Disk, environment: &mut Environment) -> Result<(), Failure> {
        loop {
            let around = &mut self.local.on(&self.reader, disk, environment);
            if let Some(apply) = self.commit.begin_apply(around) {
                self.apply = Some((apply, around.environment.apply_ends_at()));
            }
            let now = around.environment.now;
            let Some((mut apply, _)) = self.apply.take_if(|(_, ends_at)| *ends_at <= now) else {
                return Ok(());
            };
            apply.run(LongEntry::Apply)?;
            self.commit.end_apply(apply, around)?;
        }
    }

    /// Ends the write that has begun or is due, and takes a turn.
    fn write_and_turn(
        &mut self,
        disk: &mut Disk,
        environment: &mut Environment,
    ) -> Result<Progress, Failure> {
        let around = &mut self.local.on(&self.reader, disk, environment);
        let due = if self.commit.offloads() { None } else { self.commit.begin_write(around)? };
        if let Some(mut write) = due.or_else(|| self.write.take()) {
            write.run();
            self.commit.end_write(write, around)?;
        }
        self.commit.turn(around)
    }

    /// One step of the storage thread: flushes, compaction and snapshots never run at the same time.
    ///
    /// # Errors
    /// The process must end.
    pub(crate) fn store(
        &mut self,
        disk: &mut Disk,
        environment: &mut Environment,
    ) -> Result<(), Failure> {
        let hangs = self.local.hung_disk == Some(HungDisk::Database);
        if self.committed_at > environment.now || hangs || self.local.is_installing {
            return Ok(());
        }
        let Process { writer, local, reader, replica, .. } = self;
        let database = &mut Database { disk, local };
        writer.write_taken(database)?;
        match environment.rng.below(100) {
            0..2 => {
                writer.take(if environment.rng.one_in(3) { 200 } else { FLUSH_BYTES_MAX })?;
                self.committed_at = environment.now + environment.rng.below(20);
            }
            2 => while reader.evict(10) {},
            3 if writer.is_snapshot_due(SNAPSHOT_ENTRIES) => {
                writer.snapshot(database)?;
            }
            4..7 => {
                let records = 1 + environment.rng.index(8);
                writer.compact(records, database)?;
            }
            7 if database.local.flags.is_arbiter() => {
                database.disk.purge(database.local.flags.segments_kept);
                replica.raft().note_log_start(database.disk.log_start());
            }
            // Half of the processes lack the space to keep the log for other members.
            7 if self.incarnation.is_multiple_of(2) && replica.raft().needed_index().is_some() => {}
            7 => database.disk.purge(1),
            8 if environment.plan.protects && environment.rng.one_in(10) => {
                database.disk.encryption.change_key();
            }
            9 if environment.plan.protects && !database.local.flags.is_arbiter() => {
                database.disk.purge_former_keys();
            }
            _ => {}
        }
        let saved = local.saved.drain(..).map(Command::SnapshotSaved);
        local.requests.commands.extend(saved);
        Ok(())
    }

    /// The database for a member that lags, and the snapshot message for it; `None` if the database is too old.
    ///
    /// # Errors
    /// The process must end.
    pub(crate) fn export(
        &mut self,
        message: Message,
        disk: &mut Disk,
    ) -> Result<Option<(Message, Arc<MemoryBackend>)>, Failure> {
        if self.local.is_installing {
            return Ok(None);
        }
        let database = &mut Database { disk, local: &mut self.local };
        // Without room for the newest changes it is the state before them.
        self.writer.flush(database)?;
        let Some(snapshot) = database.durable_snapshot()? else { return Ok(None) };
        let Ok(message) = with_snapshot(message, self.id, snapshot) else { return Ok(None) };
        Ok(Some((message, Arc::new(disk.database().copy()))))
    }
}

impl Local {
    /// Steps by its own clock, jumps not counted.
    fn elapsed(&self, now: u64) -> u64 {
        (now - self.started_at) * self.clock_rate / 1000
    }

    fn clock(&self, now: u64) -> Duration {
        clock(self.elapsed(now) + self.clock_ahead)
    }

    fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn waiter(&self, call: u64, now: u64) -> Waiter<u64> {
        Waiter { reply_to: call, deadline: self.clock(now + CALL_STEPS_MAX) }
    }

    fn propose(
        &mut self,
        call: Option<u64>,
        mut request: pb::InternalRaftRequest,
        leaders_term: Option<u64>,
        now: u64,
    ) -> u64 {
        let id = self.new_id();
        let mut header = pb::RequestHeader { id, ..Default::default() };
        if self.has_stamps {
            (header.time_ms, header.author) = (now.cast_signed(), [&[2], SECRET].concat().into());
        }
        request.header = Some(header);
        let data = request.encode_to_vec().into();
        let waiter = call.map(|call| self.waiter(call, now));
        self.requests.proposals.push(Proposal { id, data, waiter, leaders_term });
        id
    }

    /// Proposes a revocation that follows from the clock of the leader of `term`.
    fn expire(&mut self, revoke: pb::LeaseRevokeRequest, term: u64, environment: &mut Environment) {
        let request = pb::InternalRaftRequest { lease_revoke: Some(revoke), ..Default::default() };
        let request_id = self.propose(None, request, Some(term), environment.now);
        environment.checkers.lease_expires(request_id, revoke.id, environment.now);
    }

    pub(crate) fn on<'a>(
        &'a mut self,
        reader: &'a Reader,
        disk: &'a mut Disk,
        environment: &'a mut Environment,
    ) -> Around<'a> {
        Around { local: self, reader, disk, environment }
    }
}
