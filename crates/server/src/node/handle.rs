//! [`NodeHandle`]: proposals, status and timeouts for the other threads, and the state that the node's threads share.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};
use prost::Message;
use retcd_api::error::RpcError;
use retcd_api::{etcdserverpb as pb, raftpb};
use retcd_backup::{Logged, Tail};
use retcd_commit_scheduler::{Policy, Scheduler};
use retcd_http_server::memory_budget::MemoryBudget;
use retcd_peer::{Ids, Network};
use retcd_replica::{Command, Proposal, Replica, Waiter};
use retcd_startup::lifeline::{Failed, Lifeline};
use retcd_startup::member_profile::MemberProfile;
use retcd_state_machine::auth::Identity;
use retcd_state_machine::cluster::Member;
use retcd_state_machine::stamps::Author;
use retcd_state_machine::{Reader, watch};
use retcd_storage_thread::{Exporter, StorageHandle, damage};
use retcd_telemetry::metrics::{Metrics, timeline};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::environment::ServerEnvironment;
use super::inline_commit;
use super::mailbox::{self, Mailboxes, Pending, ReplyTo, WaitsFor};
use super::proposals::Proposals;
use super::request::{LIMITS_FIELD, Request, Stamp, encode_request};
use super::short_timer::ShortTimer;
use crate::shadow::Shadow;

/// The node's part of the configuration.
pub(crate) struct NodeSettings {
    pub(crate) profile: Arc<MemberProfile>,
    pub(crate) shadow: Option<Arc<Shadow>>,
    pub(crate) request_bytes_max: usize,
    pub(crate) request_timeout: Duration,
    /// See [`Config::peer_timeout`](retcd_config::Config::peer_timeout).
    pub(crate) peer_timeout: Duration,
    pub(crate) heartbeat_interval: Duration,
    pub(crate) election_timeout: Duration,
    /// An apply that takes longer is logged.
    pub(crate) apply_warning: Duration,
    /// Whether lease revocations are still accepted when the proposal queue refuses other requests as too many.
    pub(crate) revokes_under_overload: bool,
    pub(crate) memory: Arc<MemoryBudget>,
}

/// What all threads of the node share.
pub(crate) struct Shared {
    pub(super) ids: Ids,
    pub(super) settings: NodeSettings,
    pub(super) reader: Reader,
    scheduler: Scheduler<Proposals>,
    /// Expires when the next read round is due.
    pub(super) read_timer: ShortTimer,
    pub(super) mailboxes: Mailboxes,
    pub(super) replica: Arc<Replica<ReplyTo>>,
    pub(super) storage: StorageHandle,
    pub(super) damage: damage::Reporter,
    pub(super) lifeline: Lifeline,
    pub(super) failed: OnceLock<Failed>,
    pub(super) network: Network,
    pub(super) metrics: Arc<Metrics>,
    pub(super) request_ids: AtomicU64,
    pub(super) started: Instant,
    started_since_boot: Duration,
    /// When the current leader was elected, in milliseconds of the node's clock; 0: never.
    pub(super) leader_since: AtomicU64,
    /// When the last leader was lost, in milliseconds of the node's clock.
    pub(super) leaderless_since: AtomicU64,
    /// When the last heartbeats were sent, in milliseconds of the node's clock; 0 while this member does not lead.
    pub(super) heartbeats_sent_at: AtomicU64,
    /// The first entry of a term was applied.
    pub(super) term_began: Notify,
    /// A database of another member has replaced the state.
    pub(super) database_installed: Notify,
    pub(super) publications_changed: Notify,
    /// Other members as the network knows them, with their URLs.
    pub(super) peers: Mutex<BTreeMap<u64, Vec<String>>>,
    /// The members as of the applied index, including this one.
    pub(super) members: Mutex<BTreeMap<u64, Member>>,
    /// Ids of removed members; they never come back.
    pub(super) removed: RwLock<BTreeSet<u64>>,
    /// This member was removed: it must stop.
    pub(super) is_removed: CancellationToken,
    /// Applied entries for the backup.
    pub(super) backup: Option<Arc<Tail>>,
    /// The counters of each client thread's watch hub.
    pub(super) watch_counters: Box<[Mutex<watch::Counters>]>,
}

/// The node's interface for the rest of the server.
#[derive(Clone)]
pub(crate) struct NodeHandle {
    pub(super) shared: Arc<Shared>,
}

/// Raft's part of a member's status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RaftStatus {
    pub(crate) leader: Option<u64>,
    pub(crate) term: u64,
    pub(crate) committed: u64,
    pub(crate) is_learner: bool,
}

thread_local! {
    pub(super) static RUNTIME: Cell<u16> = const { Cell::new(0) };
}

/// Sets the number of the current thread's runtime, which selects its mailbox. Call this before the thread makes any request.
pub(crate) fn enter_runtime(number: u16) {
    RUNTIME.set(number);
}

impl NodeHandle {
    #[allow(
        clippy::too_many_arguments,
        reason = "called once, at start, with what the start has put together"
    )]
    pub(crate) fn new(
        ids: Ids,
        settings: NodeSettings,
        reader: Reader,
        raft: retcd_consensus::Node,
        mailboxes: Mailboxes,
        storage: StorageHandle,
        damage: damage::Reporter,
        lifeline: Lifeline,
        network: Network,
        metrics: Arc<Metrics>,
        backup: Option<Arc<Tail>>,
    ) -> Self {
        let watch_counters = mailboxes.iter().map(|_| Mutex::default()).collect();
        let replica = Replica::new(raft, reader.clone(), settings.election_timeout);
        let scheduler = Scheduler::new(commit_policy(), settings.heartbeat_interval / 2);
        scheduler.set_sole_voter(replica.is_sole_voter());
        let shared = Shared {
            ids,
            settings,
            reader,
            scheduler,
            read_timer: ShortTimer::new(),
            mailboxes,
            replica: Arc::new(replica),
            storage,
            damage,
            lifeline,
            failed: OnceLock::new(),
            network,
            metrics,
            request_ids: AtomicU64::new(first_request_id()),
            started: Instant::now(),
            started_since_boot: super::coarse_clock::since_boot(),
            leader_since: AtomicU64::new(0),
            leaderless_since: AtomicU64::new(0),
            heartbeats_sent_at: AtomicU64::new(0),
            term_began: Notify::new(),
            database_installed: Notify::new(),
            publications_changed: Notify::new(),
            peers: Mutex::default(),
            members: Mutex::default(),
            removed: RwLock::default(),
            is_removed: CancellationToken::new(),
            backup,
            watch_counters,
        };
        NodeHandle { shared: Arc::new(shared) }
    }

    pub(crate) fn cluster_id(&self) -> u64 {
        self.shared.ids.cluster
    }

    pub(crate) fn member_id(&self) -> u64 {
        self.shared.ids.member
    }

    pub(crate) fn metrics(&self) -> &Arc<Metrics> {
        &self.shared.metrics
    }

    /// The reporter for damaged files.
    pub(crate) fn damage(&self) -> &damage::Reporter {
        &self.shared.damage
    }

    pub(crate) fn profile(&self) -> &MemberProfile {
        &self.shared.settings.profile
    }

    /// The findings of this member, if it is a shadow.
    pub(crate) fn shadow(&self) -> Option<&Arc<Shadow>> {
        self.shared.settings.shadow.as_ref()
    }

    pub(crate) fn replica(&self) -> &Arc<Replica<ReplyTo>> {
        &self.shared.replica
    }

    pub(crate) fn scheduler(&self) -> &Scheduler<Proposals> {
        &self.shared.scheduler
    }

    pub(crate) fn storage(&self) -> &StorageHandle {
        &self.shared.storage
    }

    pub(crate) fn memory(&self) -> &Arc<MemoryBudget> {
        &self.shared.settings.memory
    }

    pub(crate) fn mailboxes(&self) -> &Mailboxes {
        &self.shared.mailboxes
    }

    pub(crate) fn election_timeout(&self) -> Duration {
        self.shared.settings.election_timeout
    }

    pub(crate) fn peer_timeout(&self) -> Duration {
        self.shared.settings.peer_timeout
    }

    pub(crate) fn term(&self) -> u64 {
        self.shared.replica.term()
    }

    /// Waits until this member has applied the first entry of a new leader, which may be itself.
    pub(crate) async fn term_began(&self) {
        self.shared.term_began.notified().await;
    }

    /// Completes when a database from another member is next installed, counted from this call rather than from the first poll.
    pub(crate) fn database_installed(&self) -> impl Future<Output = ()> {
        self.shared.database_installed.notified()
    }

    /// Completes when the members' published attributes may have changed since the last call. Only one task may wait.
    pub(crate) fn publications_changed(&self) -> impl Future<Output = ()> {
        self.shared.publications_changed.notified()
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        self.shared.replica.leader()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.shared.replica.is_leader()
    }

    pub(crate) fn leading_term(&self) -> Option<u64> {
        self.shared.replica.leading_term()
    }

    pub(crate) fn status(&self) -> RaftStatus {
        RaftStatus {
            leader: self.serving_leader(),
            term: self.term(),
            committed: self.shared.replica.committed(),
            is_learner: self.is_learner(),
        }
    }

    /// The number of proposals queued for the commit loop.
    pub(crate) fn proposals_waiting(&self) -> usize {
        self.scheduler().inspect(|queue| queue.waiting.proposals.len())
    }

    /// The member's monotonic clock, used for leases and deadlines.
    pub(crate) fn now(&self) -> Duration {
        self.shared.started.elapsed()
    }

    /// A cheaper [`now`](Self::now), accurate to a few milliseconds.
    pub(crate) fn coarse_now(&self) -> Duration {
        super::coarse_clock::since_boot().saturating_sub(self.shared.started_since_boot)
    }

    /// Converts a time on the node's clock.
    pub(super) fn instant(&self, time: Duration) -> Instant {
        self.shared.started + time
    }

    /// The time left until `time` on the node's clock; zero if it has passed.
    pub(super) fn until(&self, time: Duration) -> Duration {
        time.saturating_sub(self.now())
    }

    /// Proposes a request. The returned future yields the answer, and must be polled on this thread.
    ///
    /// `message` is the encoded request. It is copied here, once, so that nothing holds on to the connection's buffers.
    /// `caller`: the authenticated user; `None` without one.
    ///
    /// # Errors
    /// Too large, or refused by the queue.
    pub(crate) fn propose(
        &self,
        request: Request,
        message: &[u8],
        caller: Option<&Identity>,
    ) -> Result<Pending, RpcError> {
        let id = self.new_request_id();
        self.push(request, id, encode_request(request, message, id, caller, None))
    }

    /// Like [`propose`](Self::propose), for a change of keys or leases. The entry also records its time and author.
    pub(crate) fn propose_by(
        &self,
        author: Author<'_>,
        request: Request,
        message: &[u8],
        caller: Option<&Identity>,
    ) -> Result<Pending, RpcError> {
        let id = self.new_request_id();
        self.push(
            request,
            id,
            encode_request(request, message, id, caller, Some(Stamp::now(author))),
        )
    }

    /// Proposes new limits. Members without that feature see a request that lists the alarms, which changes nothing.
    pub(crate) fn propose_limits(
        &self,
        limits: &pb::LimitsSetRequest,
    ) -> Result<Pending, RpcError> {
        let id = self.new_request_id();
        let (alarms, len) = encode_request(Request::Alarm, &[], id, None, None);
        let mut data = alarms.to_vec();
        prost::encoding::message::encode(LIMITS_FIELD, limits, &mut data);
        self.push(Request::Alarm, id, (data.into(), len))
    }

    /// Queues an encoded proposal. `counted_bytes` is the size that is checked against `--max-request-bytes`.
    fn push(
        &self,
        request: Request,
        id: u64,
        (data, counted_bytes): (Bytes, usize),
    ) -> Result<Pending, RpcError> {
        self.check_shadow(request)?;
        if counted_bytes > self.shared.settings.request_bytes_max {
            return Err(RpcError::RequestTooLarge);
        }
        let (pending, waiter) = self.new_waiter();
        let proposal = Proposal { id, data, waiter: Some(waiter), leaders_term: None };
        let is_urgent = self.is_urgent(request);
        let push = |queue: &mut Proposals| queue.push(proposal, is_urgent, self.memory());
        match self.scheduler().propose(inline_commit::client(self), push) {
            Ok(false) => {}
            Ok(true) => inline_commit::request(),
            Err(error) => {
                pending.refuse();
                return Err(error);
            }
        }
        Ok(pending)
    }

    /// Proposes a membership change, after assigning it a request id.
    pub(crate) fn propose_change(&self, mut change: raftpb::ConfChange) -> Pending {
        change.id = self.new_request_id();
        let (pending, waiter) = self.new_waiter();
        self.command(Command::ChangeMembers { change, waiter });
        pending
    }

    /// Proposes an internal request without waiting for the answer.
    pub(crate) fn propose_detached(
        &self,
        request: Request,
        message: &impl Message,
        caller: Option<&Identity>,
    ) -> Result<(), RpcError> {
        self.propose_without_waiter(request, message, caller, None, None)
    }

    /// Proposes a call's cleanup transaction, without waiting for the answer.
    pub(crate) fn propose_detached_by(
        &self,
        author: Author<'_>,
        request: &pb::TxnRequest,
        caller: Option<&Identity>,
    ) -> Result<(), RpcError> {
        self.propose_without_waiter(Request::Txn, request, caller, Some(Stamp::now(author)), None)
    }

    /// Proposes a request that follows from the leader's clock, without waiting. It is dropped unless this member still leads
    /// in `term`.
    pub(crate) fn propose_as_leader(
        &self,
        term: u64,
        request: Request,
        message: &impl Message,
    ) -> Result<(), RpcError> {
        // With authentication enabled, a request without a user would be refused.
        let caller = self.shared.reader.own_identity();
        let stamp = (request == Request::LeaseRevoke).then(|| Stamp::now(Author::LEASE_EXPIRY));
        self.propose_without_waiter(request, message, caller.as_ref(), stamp, Some(term))
    }

    fn propose_without_waiter(
        &self,
        request: Request,
        message: &impl Message,
        caller: Option<&Identity>,
        stamp: Option<Stamp<'_>>,
        leaders_term: Option<u64>,
    ) -> Result<(), RpcError> {
        self.check_shadow(request)?;
        let id = self.new_request_id();
        let (data, _) = encode_request(request, &message.encode_to_vec(), id, caller, stamp);
        let proposal = Proposal { id, data, waiter: None, leaders_term };
        let is_urgent = self.is_urgent(request);
        self.scheduler()
            .propose(None, |queue| queue.push(proposal, is_urgent, self.memory()))
            .map(drop)
    }

    /// Refuses a shadow's proposals, whichever part of the member makes them. Only its attributes and logins pass.
    fn check_shadow(&self, request: Request) -> Result<(), RpcError> {
        let is_harmless = matches!(request, Request::ClusterMemberAttrSet | Request::Authenticate);
        if self.shadow().is_none() || is_harmless {
            Ok(())
        } else {
            Err(RpcError::NotSupportedForLearner)
        }
    }

    /// Whether the request is still accepted when the proposal queue refuses others as too many.
    fn is_urgent(&self, request: Request) -> bool {
        self.shared.settings.revokes_under_overload && matches!(request, Request::LeaseRevoke)
    }

    fn new_waiter(&self) -> (Pending, Waiter<ReplyTo>) {
        let deadline = self.now() + self.shared.settings.request_timeout;
        let (pending, reply_to) = Pending::new(RUNTIME.get(), millis(deadline), WaitsFor::Apply);
        (pending, Waiter { reply_to, deadline })
    }

    /// The term at `index` in Raft's log, with the entry if it is still in memory.
    pub(crate) fn logged(&self, index: u64) -> Option<Logged> {
        let raft = self.shared.replica.raft();
        Some((raft.term_of(index)?, raft.entry(index).cloned()))
    }

    pub(crate) fn new_request_id(&self) -> u64 {
        let id = self.shared.request_ids.fetch_add(1, Ordering::Relaxed);
        timeline::proposed(id);
        id
    }

    /// Fails this thread's calls that are past their deadline with a timeout error.
    pub(crate) fn expire_waiting(&self) {
        mailbox::expire(millis(self.now()), |waits_for| match waits_for {
            WaitsFor::Read => RpcError::Timeout,
            WaitsFor::Apply => self.timeout_error(self.shared.settings.request_timeout),
        });
        self.forget_cancelled();
    }

    /// Drops the requests of calls of this thread that have timed out, or whose clients have cancelled them.
    pub(crate) fn forget_cancelled(&self) {
        let mut cancelled = mailbox::take_cancelled(RUNTIME.get());
        if !cancelled.is_empty() {
            cancelled.sort_unstable();
            self.shared.replica.forget_reads(&cancelled);
            self.scheduler().request_turn(|queue| queue.forget(cancelled, self.memory()));
        }
    }

    /// True only for a voter: a learner's quota must not stop the writes of the cluster. A joining member is not in its
    /// own member list until it has caught up.
    pub(crate) fn enforces_quota(&self) -> bool {
        self.shared.reader.member(self.shared.ids.member).is_some_and(|member| !member.is_learner)
    }

    /// Raises the NOSPACE alarm for this member. A failure is ignored: the write is refused anyway.
    pub(crate) async fn raise_no_space_alarm(&self) {
        let alarm = self.no_space_alarm();
        tracing::warn!(member_id = %format!("{:x}", self.shared.ids.member), "the backend's quota is used up, raising the alarm");
        if let Ok(pending) = self.propose(Request::Alarm, &alarm.encode_to_vec(), None) {
            let _ = pending.await;
        }
    }

    /// Raises the NOSPACE alarm without waiting. The commit loop calls this.
    pub(crate) fn raise_no_space_alarm_detached(&self) {
        if !self.shared.reader.has_alarm(pb::AlarmType::Nospace) && self.enforces_quota() {
            let _ = self.propose_detached(Request::Alarm, &self.no_space_alarm(), None);
        }
    }

    fn no_space_alarm(&self) -> pb::AlarmRequest {
        pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate.into(),
            member_id: self.shared.ids.member,
            alarm: pb::AlarmType::Nospace.into(),
        }
    }

    /// Flushes, and waits briefly until the records of compactions up to `revision` are removed. The hash at a
    /// compacted revision is known only after the compaction has finished.
    pub(crate) async fn finish_compaction(&self, revision: i64) -> Result<(), RpcError> {
        const TIMEOUT: Duration = Duration::from_secs(2);
        self.shared.storage.flush_soon();
        let finished = tokio::time::timeout(TIMEOUT, self.storage().compacted(revision)).await;
        finished.unwrap_or(Ok(()))
    }

    pub(crate) async fn hash(&self) -> Result<u32, RpcError> {
        self.shared.storage.hash().await?.map_err(|failure| self.fail(&failure))
    }

    pub(crate) async fn hash_kv(
        &self,
        revision: i64,
    ) -> Result<retcd_state_machine::mvcc::HashKv, RpcError> {
        self.shared.storage.hash_kv(revision).await?.map_err(|error| self.read_error(error))
    }

    /// Exports the database to other members and to clients.
    pub(crate) fn exporter(&self) -> Exporter {
        Exporter::new(
            self.shared.storage.clone(),
            self.shared.metrics.clone(),
            self.damage().clone(),
        )
    }

    pub(crate) fn command(&self, command: Command<ReplyTo>) {
        self.scheduler().request_turn(|queue| queue.waiting.commands.push(command));
    }

    pub(crate) async fn defragment(&self) -> Result<(), RpcError> {
        self.shared.storage.defragment().await?.map_err(|failure| self.fail(&failure))
    }

    /// A positive lease id that is most likely unused.
    pub(crate) fn new_lease_id(&self) -> i64 {
        (self.new_request_id() & i64::MAX.cast_unsigned()).cast_signed()
    }

    /// Starts an election, if Raft allows it.
    pub(crate) fn campaign(&self) {
        self.shared.replica.campaign(&mut ServerEnvironment::new(self));
    }

    /// To be called after a change of Raft's state.
    pub(super) fn react(&self, raft: MutexGuard<'_, retcd_consensus::Node>) {
        self.shared.replica.react(raft, &mut ServerEnvironment::new(self));
    }

    /// Stores the counters of a client thread's watch hub.
    pub(crate) fn set_watch_counters(&self, runtime: u16, counters: watch::Counters) {
        *self.shared.watch_counters[usize::from(runtime)].lock() = counters;
    }

    /// The sums over all watch hubs.
    pub(crate) fn watch_counters(&self) -> watch::Counters {
        let mut sum = watch::Counters::default();
        for counters in &self.shared.watch_counters {
            let counters = *counters.lock();
            sum.streams += counters.streams;
            sum.watchers += counters.watchers;
            sum.slow_watchers += counters.slow_watchers;
            sum.events_sent += counters.events_sent;
            sum.pending_events += counters.pending_events;
            sum.pending_bytes += counters.pending_bytes;
            let slowest = [sum.next_revision, counters.next_revision].into_iter().flatten().min();
            sum.next_revision = slowest;
        }
        sum
    }

    /// Refuses new requests. Those accepted before are still applied, then the commit thread ends.
    pub(crate) fn close(&self) {
        self.scheduler().request_turn(|queue| queue.waiting.is_closed = true);
    }
}

/// The scheduler's policy. In test builds, `RETCD_COMMIT_THREAD` forces a mode.
fn commit_policy() -> Policy {
    let is_test_build = cfg!(debug_assertions) || retcd_failpoints::IS_ACTIVE;
    let thread = std::env::var("RETCD_COMMIT_THREAD").ok().filter(|_| is_test_build);
    thread.as_deref().and_then(Policy::forcing).unwrap_or(Policy::DEFAULT)
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Request ids start at a random 62-bit offset, so that ids of different processes do not collide. Bit 62 is set so that lease ids,
/// which derive from them, have 16 hexadecimal digits like etcd's.
fn first_request_id() -> u64 {
    // Each `RandomState` hashes differently.
    RandomState::new().build_hasher().finish() >> 2 | 1 << 62
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_ids_of_two_processes_differ() {
        let (one, other) = (first_request_id(), first_request_id());
        assert!(one.abs_diff(other) > 1 << 32, "{one:x} {other:x}");
        assert!(one < 1 << 63 && format!("{other:x}").len() == 16);
    }
}
