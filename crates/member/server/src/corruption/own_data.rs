//! A member's check of its own data against a majority of the voters.
//!
//! [`retcd_health::self_check`] has the schedule and the verdict. This file makes its requests, and
//! stops the member that is outvoted.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{AlarmMember, AlarmType};
use retcd_config::{Config, Gate};
use retcd_health::hash_comparison::Digest;
use retcd_health::self_check::{
    Answer, Comparison, Environment, Lineage, Position, Refusal, SelfCheck, Settings, Subject,
    Verdict,
};
use retcd_peer::client::{self, Client};
use retcd_peer::requests::HashRequest;
use retcd_startup::divergence;
use retcd_state_machine::Reader;
use retcd_state_machine::backend::Failure;
use retcd_storage_thread::damage;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::{alarm, hashes};
use crate::node::{Node, Request};

const POLL: Duration = Duration::from_secs(1);
/// Beside etcd members, the pause between two checks during one alarm doubles up to this.
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// A member with more data serves during its first comparison, which would multiply its downtime.
const AWAITED_BYTES_MAX: u64 = 32 << 20;

pub(crate) struct OwnData {
    config: Arc<Config>,
    node: Node,
    reader: Reader,
    lineage: Mutex<Lineage>,
    /// The voters that had other data than this member when they were last compared.
    differing: Mutex<Vec<u64>>,
    /// Fires when the data of the start has passed a comparison, or was replaced.
    first_compared: CancellationToken,
    /// Ends a pause of the check, because the start waits for it.
    wake_up: Notify,
}

impl OwnData {
    pub(crate) fn new(config: Arc<Config>, node: Node, reader: Reader, is_new: bool) -> Self {
        let lineage = Mutex::new(Lineage::new(is_new));
        let (differing, first_compared, wake_up) = Default::default();
        OwnData { config, node, reader, lineage, differing, first_compared, wake_up }
    }

    /// Waits for the first comparison after a restart, so that an outvoted member accepts no
    /// client. Gives up after two election timeouts, and does not wait with much data.
    pub(crate) async fn until_first_compared(&self) {
        let OwnData { config, reader, .. } = self;
        if !config.feature_gates.is_switched_off(Gate::InitialCorruptCheck)
            && !reader.may_have_etcd_members()
            && reader.record_totals().1 <= AWAITED_BYTES_MAX
            && self.full_voters().iter().any(|voter| *voter != self.id())
        {
            self.wake_up.notify_one();
            let compared = self.first_compared.cancelled();
            let _ = tokio::time::timeout(2 * config.election_timeout, compared).await;
        }
    }

    pub(crate) fn is_independent(&self) -> bool {
        self.lineage.lock().is_independent(self.reader.generation())
    }

    /// The members that are known to have other data.
    pub(crate) fn differing(&self) -> Vec<u64> {
        let mut differing = self.differing.lock().clone();
        differing.retain(|id| self.reader.member(*id).is_some());
        differing
    }
}

/// Compares this member's data while all members are retcd. An etcd member applies no write while
/// it hashes.
pub(crate) async fn check(own: &OwnData) {
    let OwnData { node, reader, config, .. } = own;
    let is_on = |gate| !config.feature_gates.is_switched_off(gate);
    let settings = Settings {
        at_start: is_on(Gate::InitialCorruptCheck),
        compaction_tick: is_on(Gate::CompactHashCheck).then_some(config.compact_hash_check_time),
        is_periodic: config.compares_periodically,
        // The leader's check covers the voters, but cannot stop another member.
        period: config.corrupt_check_time.filter(|_| node.status.is_learner()),
    };
    let (mut check, mut had_alarm) = (SelfCheck::new(settings, own), false);
    loop {
        if !std::mem::replace(&mut had_alarm, has_own_alarm(own)) && had_alarm {
            check.request(own.now());
        }
        if !reader.may_have_etcd_members()
            && let Some(comparison) = check.step(own).await
        {
            own.lineage.lock().note(&comparison);
            react(own, &comparison).await;
            if comparison.verdict == Verdict::Confirmed || comparison.differing.is_empty() {
                own.first_compared.cancel();
            }
        } else if reader.generation() > 0 {
            own.first_compared.cancel();
        }
        let _ = tokio::time::timeout(POLL, own.wake_up.notified()).await;
    }
}

async fn react(own: &OwnData, comparison: &Comparison) {
    let OwnData { node, reader, config, .. } = own;
    let hex = |ids: &[u64]| ids.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(",");
    let (same, other) = (hex(&comparison.matching), hex(&comparison.differing));
    let revision = comparison.revision;
    {
        // A voter that was not compared this time may still differ.
        let mut differing = own.differing.lock();
        differing
            .retain(|id| !comparison.matching.contains(id) && !comparison.differing.contains(id));
        differing.extend(&comparison.differing);
    }
    match comparison.verdict {
        Verdict::Confirmed if other.is_empty() => {
            tracing::info!(revision, same, "a majority of the voters has this member's data");
        }
        Verdict::Confirmed => {
            tracing::warn!(revision, same, other, "a voter's data differs from the majority's");
        }
        Verdict::Undecided if other.is_empty() => {
            tracing::info!(revision, same, "too few voters could be compared with this member");
        }
        Verdict::Undecided => tracing::error!(
            revision,
            same,
            other,
            "members have different data, and too few voters could be compared to tell which is right"
        ),
        Verdict::NoMajority => {
            tracing::error!(revision, same, other, "{}", alarm::NO_MAJORITY);
            if node.status.is_full_voter() && !reader.has_alarm(AlarmType::Corrupt) {
                alarm::raise(&node.proposer, 0);
            }
        }
        Verdict::Outvoted { is_replaceable } => {
            tracing::error!(revision, other, "this member's data differs from the quorum's");
            // With these flags, the operator expects the alarm that the leader would have raised.
            let expects_alarm = config.corrupt_check_time.is_some()
                || config.feature_gates.is_enabled(Gate::CompactHashCheck);
            let request = alarm::activation(node.local.member_id());
            if expects_alarm
                && node.status.is_full_voter()
                && let Ok(raised) = node.proposer.propose(Request::Alarm, &request, None)
            {
                let _ = tokio::time::timeout(node.local.election_timeout(), raised).await;
            }
            stop(own, revision, is_replaceable);
        }
    }
}

/// Stops this member. It replaces itself, or else does not start again on these files.
fn stop(own: &OwnData, revision: i64, is_replaceable: bool) {
    let Node { failures, local, .. } = &own.node;
    let diverged = divergence::mark(&local.profile().layout, local.directories(), revision);
    if is_replaceable && failures.damage().is_enabled() {
        failures.fail(&Failure::new(damage::OTHER_DATA).with_damage(true));
    } else {
        failures.stop(diverged.to_string());
    }
}

/// Stops a member that the initial corruption check has found to be outvoted. It has not joined
/// Raft, so it only asks the voters whether their data is independent.
pub(crate) async fn stop_before_start(own: &OwnData, revision: i64) {
    let mut is_replaceable = own.reader.may_have_etcd_members();
    let (voters, mut independent) = (own.full_voters(), Vec::new());
    if !is_replaceable && voters.contains(&own.id()) {
        for &voter in voters.iter().filter(|voter| **voter != own.id()) {
            let answer = own.hash(voter, Subject::Revision(revision)).await;
            independent.extend(answer.ok().filter(|it| it.is_independent).map(|it| it.digest));
        }
        let count = |digest| independent.iter().filter(|it| *it == digest).count();
        is_replaceable = independent.iter().any(|it| count(it) > voters.len() / 2);
    }
    stop(own, revision, is_replaceable);
}

/// Beside etcd members, checks this member's data while it has the CORRUPT alarm, since it would
/// otherwise keep serving reads. Does nothing without `--self-heal`.
///
/// etcd members hash once per alarm, and again only while a voter's hash is missing.
pub(crate) async fn check_beside_etcd(own: &OwnData) {
    let OwnData { node, reader, .. } = own;
    let (id, mut due, mut pause) = (node.local.member_id(), Some(Instant::now()), POLL);
    while node.failures.damage().is_enabled() {
        tokio::time::sleep(POLL).await;
        if !has_own_alarm(own) || !reader.may_have_etcd_members() {
            (due, pause) = (Some(Instant::now()), POLL);
        } else if due.is_some_and(|due| due <= Instant::now())
            && let Ok(hash) = node.database.hash_kv(0).await
        {
            let peers = hashes::fetch_all(node, reader, &hash).await;
            if hashes::compare(id, !node.status.is_learner(), &hash, &peers).names(id) {
                stop(own, hash.hash_revision, true);
            }
            let has_all_hashes = peers.iter().all(|it| !it.is_voter || it.is_comparable(&hash));
            pause = PAUSE_MAX.min(2 * pause);
            due = (!has_all_hashes).then(|| Instant::now() + pause);
        }
    }
}

fn has_own_alarm(OwnData { node, reader, .. }: &OwnData) -> bool {
    let alarm = AlarmMember { member_id: node.local.member_id(), alarm: AlarmType::Corrupt as i32 };
    reader.has_alarm(AlarmType::Corrupt) && reader.alarms().contains(&alarm)
}

impl Environment for OwnData {
    fn id(&self) -> u64 {
        self.node.local.member_id()
    }

    fn now(&self) -> Duration {
        self.node.local.now()
    }

    fn hash_duration(&self) -> Duration {
        self.node.database.last_hash_took()
    }

    fn full_voters(&self) -> Vec<u64> {
        self.reader.members().iter().filter(|it| it.is_full_voter()).map(|it| it.id).collect()
    }

    fn position(&self) -> Position {
        let reader = &self.reader;
        let (revision, compact_revision) = (reader.revision(), reader.compacted_revision());
        Position { revision, compact_revision, generation: reader.generation() }
    }

    fn newest_compaction(&self) -> Option<Digest> {
        self.reader.compaction_hashes().first().map(hashes::own_digest)
    }

    async fn catch_up(&self, member: u64) -> bool {
        let OwnData { node, reader, .. } = self;
        if member == self.id() {
            // A member that has just joined learns only now who the others are.
            return node.reads.read_barrier().await.is_ok() && !reader.may_have_etcd_members();
        }
        // A member that has not published itself may be etcd.
        let Some(peer) = reader.member(member).filter(|_| reader.is_retcd(member)) else {
            return false;
        };
        // A request to a host that is down would hold up the comparison for its whole timeout.
        let limit = node.local.request_timeout();
        node.membership.network().active_since(member).is_some()
            && node.membership.client_of(&peer).ask(limit, Client::read_barrier).await.is_ok()
    }

    async fn hash(&self, member: u64, subject: Subject) -> Result<Answer, Refusal> {
        let OwnData { node, reader, .. } = self;
        let (Subject::Revision(revision) | Subject::Compaction(revision)) = subject;
        if member == self.id() {
            let own = node.database.hash_for_self_check(revision).await;
            let own = own.map_err(|_| Refusal::Silent)?;
            let (digest, current_revision) = (hashes::own_digest(&own), own.current_revision);
            return Ok(Answer { digest, current_revision, is_independent: false });
        }
        let is_compaction = matches!(subject, Subject::Compaction(_));
        let request = HashRequest { revision, is_self_check: true, is_compaction };
        let peer = reader.member(member).ok_or(Refusal::Silent)?;
        match hashes::request(node, &peer, request).await {
            Ok(answer) => Ok(Answer {
                digest: hashes::peer_digest(&answer, revision, false),
                current_revision: answer.header.revision,
                is_independent: answer.is_independent,
            }),
            Err(client::Error::Rpc(RpcError::FutureRev)) => Err(Refusal::FutureRevision),
            Err(client::Error::Rpc(RpcError::Compacted)) => Err(Refusal::Compacted),
            Err(_) => Err(Refusal::Silent),
        }
    }
}
