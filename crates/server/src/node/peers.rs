//! Peers: Raft messages of other members, membership, and leadership with its transfers.
//!
//! Everything here runs on the background runtime or on the commit thread, takes the Raft lock for microseconds, and
//! sends messages that need no sync at once. So heartbeats, elections and answers to reads go on while the log syncs.
//!
//! Leadership changes sooner than by Raft's timeouts in five cases:
//! - a leader's **process has exited** (its streams broke and its port refuses connections): its followers start an
//!   [`EarlyElection`];
//! - a leader's **disk stalls** for an election timeout: it transfers the leadership, since it still sends heartbeats
//!   and no other member would start an election;
//! - a leader's **disk is full**: it transfers the leadership once, to a member that may have free space;
//! - a member with a higher **priority** has kept up for a while;
//! - a leader **stops**: it transfers the leadership first.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use retcd_api::error::RpcError;
use retcd_api::raftpb::Message;
use retcd_config::logging;
use retcd_consensus::{MissingEntries, Role, Status};
use retcd_net::Url;
use retcd_peer::{Inbox, Network};
use retcd_replica::EarlyElection;
use retcd_state_machine::cluster::{Member, MemberKind};
use retcd_storage::wal::Excerpt;
use tokio_util::sync::CancellationToken;

use super::environment::ServerEnvironment;
use super::handle::{NodeHandle, millis};

/// How often a waiting call checks for a leader. Both intervals poll only local state.
const LEADER_POLL: Duration = Duration::from_millis(5);
/// How often a leadership transfer is checked for completion.
const TRANSFER_POLL: Duration = Duration::from_millis(5);

/// Raft messages and connection events from the network.
pub(crate) struct NodeInbox {
    pub(crate) node: NodeHandle,
}

impl Inbox for NodeInbox {
    fn step(&self, message: Message) {
        let accepts_entries = || self.node.accepts_entries();
        if let Err(error) = self.node.shared.replica.step(message, accepts_entries) {
            tracing::debug!(%error, "dropped a Raft message");
        }
    }

    fn stepped(&self) {
        self.node.react(self.node.shared.replica.raft());
    }

    fn report_unreachable(&self, id: u64) {
        let mut raft = self.node.shared.replica.raft();
        raft.report_unreachable(id);
        self.node.react(raft);
    }

    fn report_snapshot(&self, id: u64, delivered: bool) {
        let mut raft = self.node.shared.replica.raft();
        raft.report_snapshot(id, delivered);
        self.node.react(raft);
    }

    fn is_removed(&self, id: u64) -> bool {
        self.node.shared.removed.read().contains(&id)
    }

    fn peer_died(&self, id: u64) {
        let replica = &self.node.shared.replica;
        let Some(election) = replica.forget_leader(id, &mut ServerEnvironment::new(&self.node))
        else {
            return;
        };
        tracing::info!(leader = %format!("{id:x}"), "the leader's process has exited, campaigning early");
        tokio::spawn(self.node.clone().campaign_early(election));
    }

    fn local_removed(&self) {
        self.node.note_removal();
    }
}

/// Membership.
impl NodeHandle {
    pub(crate) fn network(&self) -> &Network {
        &self.shared.network
    }

    /// Adds members to the network, or updates their URLs. At a start this comes before the log is applied.
    pub(crate) fn add_peers<'a>(&self, members: impl IntoIterator<Item = &'a Member>) {
        let mut peers = self.shared.peers.lock();
        for member in members.into_iter().filter(|member| member.id != self.shared.ids.member) {
            match peers.get(&member.id) {
                None => self.shared.network.add_peer(member.id, &member.peer_urls),
                Some(urls) if *urls == member.peer_urls => continue,
                Some(_) => self.shared.network.update_peer(member.id, &member.peer_urls),
            }
            peers.insert(member.id, member.peer_urls.clone());
        }
    }

    /// Initializes the peers and the cached member lists from the state machine at startup.
    pub(crate) fn load_members(&self) {
        let members = self.shared.reader.members();
        self.add_peers(&members);
        *self.shared.members.lock() =
            members.into_iter().map(|member| (member.id, member)).collect();
        self.shared.removed.write().extend(self.shared.reader.removed_members());
    }

    /// Updates everything that depends on the members after a membership change.
    pub(super) fn members_changed(&self) {
        let own = self.shared.ids.member;
        let members = self.shared.reader.members();
        self.add_peers(&members);
        self.log_changes(members);
        let removed = self.shared.reader.removed_members();
        let mut peers = self.shared.peers.lock();
        for id in removed.iter().filter(|id| peers.remove(id).is_some()) {
            self.shared.network.remove_peer(*id);
        }
        drop(peers);
        let is_removed = removed.contains(&own);
        self.shared.removed.write().extend(removed);
        if is_removed {
            self.note_removal();
        }
    }

    /// Logs how the members differ from those that were known before.
    fn log_changes(&self, members: Vec<Member>) {
        let cluster_id = format!("{:x}", self.shared.ids.cluster);
        let local_member_id = format!("{:x}", self.shared.ids.member);
        let mut known = self.shared.members.lock();
        let now: BTreeMap<_, _> = members.into_iter().map(|member| (member.id, member)).collect();
        for member in known.values().filter(|member| !now.contains_key(&member.id)) {
            tracing::info!(
                cluster_id,
                local_member_id,
                removed_remote_peer_id = %format!("{:x}", member.id),
                removed_remote_peer_urls = %logging::strings(&member.peer_urls),
                removed_remote_peer_is_learner = member.is_learner,
                "removed member"
            );
        }
        for member in now.values() {
            let id = format!("{:x}", member.id);
            match known.get(&member.id) {
                None => tracing::info!(
                    cluster_id,
                    local_member_id,
                    added_peer_id = id,
                    added_peer_peer_urls = %logging::strings(&member.peer_urls),
                    added_peer_is_learner = member.is_learner,
                    "added member"
                ),
                Some(before) if before.is_learner && !member.is_learner => {
                    tracing::info!(
                        cluster_id,
                        local_member_id,
                        promoted_member_id = id,
                        "promote member"
                    );
                }
                Some(before) if before.peer_urls != member.peer_urls => tracing::info!(
                    cluster_id,
                    local_member_id,
                    updated_remote_peer_id = id,
                    updated_remote_peer_urls = %logging::strings(&member.peer_urls),
                    updated_remote_peer_is_learner = member.is_learner,
                    "updated member"
                ),
                Some(_) => {}
            }
        }
        *known = now;
    }

    fn note_removal(&self) {
        if !self.shared.is_removed.is_cancelled() {
            tracing::warn!(
                local_member_id = %format!("{:x}", self.shared.ids.member),
                "the member has been permanently removed from the cluster"
            );
            self.shared.is_removed.cancel();
        }
    }

    /// Fires when this member was removed from the cluster.
    pub(crate) fn removal(&self) -> &CancellationToken {
        &self.shared.is_removed
    }

    pub(crate) fn is_sole_voter(&self) -> bool {
        self.shared.replica.is_sole_voter()
    }

    pub(crate) fn is_learner(&self) -> bool {
        self.shared.replica.is_learner()
    }

    /// Whether this member is a learner other than an observer.
    pub(crate) fn is_promotable(&self) -> bool {
        self.is_learner() && self.kind() != MemberKind::Observer
    }

    pub(crate) fn kind(&self) -> MemberKind {
        self.shared.replica.kind()
    }

    /// See [`Replica::serving_leader`](retcd_replica::Replica::serving_leader).
    pub(crate) fn serving_leader(&self) -> Option<u64> {
        self.shared.replica.serving_leader().filter(|_| !self.is_learner_without_leader())
    }

    pub(crate) fn is_learner_without_leader(&self) -> bool {
        // An observer forgets a silent leader by itself.
        let is_silent =
            || self.kind() != MemberKind::Observer && self.shared.replica.raft().is_leader_silent();
        self.is_learner() && (self.leader().is_none() || is_silent())
    }

    /// Whether this follower lags far behind, or is receiving a snapshot: an etcd leader does not reveal the lag while it sends one.
    pub(crate) fn is_catching_up(&self) -> bool {
        let Some(leader) = self.leader().filter(|id| *id != self.member_id()) else { return false };
        let receiving = &self.shared.metrics.network_snapshot_receive_inflights_total;
        self.shared.replica.raft().lag().is_some()
            || receiving.get([&format!("{leader:x}")]).is_some_and(|count| count.get() > 0.0)
    }

    pub(crate) fn send_missing(&self, missing: MissingEntries, excerpt: Excerpt) {
        let mut raft = self.shared.replica.raft();
        raft.send_missing(missing, excerpt.before, excerpt.entries);
        self.react(raft);
    }

    /// How many members the network knows, this one included.
    pub(crate) fn members_known(&self) -> usize {
        self.shared.peers.lock().len() + 1
    }

    /// The leader's peer URLs. Empty without a leader, or when this member leads.
    pub(crate) fn leader_urls(&self) -> Vec<Url> {
        let leader = self.leader().unwrap_or_default();
        let peers = self.shared.peers.lock();
        let urls = peers.get(&leader).into_iter().flatten();
        urls.filter_map(|url| Url::parse(url).ok()).collect()
    }

    /// How many members, this one included, have been in contact for at least `lasting`.
    pub(crate) fn connected_count(&self, lasting: Duration) -> usize {
        self.shared.network.connected_count(lasting) + 1
    }
}

/// Leadership.
impl NodeHandle {
    async fn campaign_early(self, first: EarlyElection) {
        let mut next = Some(first);
        while let Some(election) = next {
            tokio::time::sleep(self.until(election.due())).await;
            next = self.shared.replica.campaign_early(election, &mut ServerEnvironment::new(&self));
        }
    }

    /// Moves Raft's clock by one tick.
    pub(crate) fn tick(&self) {
        let is_leader = self.shared.replica.tick(&mut ServerEnvironment::new(self));
        self.note_heartbeats(is_leader);
        let (replica, now) = (&self.shared.replica, self.now());
        self.scheduler().tick(replica.stalled_for(now).max(replica.applying_for(now)));
        if is_leader {
            self.transfer_if_disk_is_full();
        }
    }

    /// Counts heartbeats that are sent late: more than two intervals after the previous ones, as in etcd.
    fn note_heartbeats(&self, is_leader: bool) {
        let now = if is_leader { millis(self.now()).max(1) } else { 0 };
        let before = self.shared.heartbeats_sent_at.swap(now, Ordering::Relaxed);
        let interval = self.shared.settings.heartbeat_interval;
        let expected = 2 * interval;
        let passed = Duration::from_millis(now.saturating_sub(before));
        if before == 0 || passed <= expected {
            return;
        }
        for to in self.shared.peers.lock().keys() {
            self.shared.metrics.server_heartbeat_send_failures_total.increment();
            tracing::warn!(
                to = %format!("{to:x}"),
                heartbeat_interval = %logging::took(interval),
                expected_duration = %logging::took(expected),
                exceeded_duration = %logging::took(passed.saturating_sub(expected)),
                "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk"
            );
        }
    }

    /// Advances Raft's clock by `ticks` at once, so that the first election comes sooner.
    pub(crate) fn advance_ticks(&self, ticks: usize) {
        let mut raft = self.shared.replica.raft();
        if raft.leader() == 0 {
            (0..ticks).for_each(|_| raft.tick());
        }
        self.react(raft);
    }

    /// Records the time of a leader change. `leader` is 0 if the leader was lost.
    pub(super) fn note_leader(&self, leader: u64) {
        let now = millis(self.now()).max(1);
        if leader == 0 {
            self.shared.leaderless_since.store(now, Ordering::Relaxed);
            return;
        }
        self.shared.leader_since.store(now, Ordering::Relaxed);
        self.shared.metrics.server_leader_changes_seen_total.increment();
    }

    /// Whether there has been no leader for three election timeouts. Streams that require a leader are then closed.
    pub(crate) fn has_lost_leader(&self) -> bool {
        if self.serving_leader().is_some() {
            return false;
        }
        let since = Duration::from_millis(self.shared.leaderless_since.load(Ordering::Relaxed));
        self.now().saturating_sub(since) >= 3 * self.shared.settings.election_timeout
    }

    /// Waits for a leader, as long as an election may be in progress.
    ///
    /// # Errors
    /// [`RpcError::NoLeader`] when too few members are connected, or after an election timeout without a leader.
    pub(crate) async fn next_leader(&self) -> Result<(), RpcError> {
        while self.leader().is_none() {
            let since = Duration::from_millis(self.shared.leaderless_since.load(Ordering::Relaxed));
            let is_over = self.now().saturating_sub(since) >= self.shared.settings.election_timeout;
            if is_over || !self.has_quorum() {
                return Err(RpcError::NoLeader);
            }
            tokio::time::sleep(LEADER_POLL).await;
        }
        Ok(())
    }

    /// The error of a request that was proposed `waited` ago and is not applied yet.
    pub(super) fn timeout_error(&self, waited: Duration) -> RpcError {
        let started = self.now().saturating_sub(waited);
        let elected = self.shared.leader_since.load(Ordering::Relaxed);
        let lost = Duration::from_millis(elected).saturating_sub(2 * self.election_timeout());
        if elected != 0 && started > lost && started < Duration::from_millis(elected) {
            return RpcError::TimeoutDueToLeaderFail;
        }
        let is_connected = match self.leader() {
            None => true,
            Some(leader) if leader == self.shared.ids.member => self.has_quorum_since(waited),
            Some(leader) => self.is_connected_since(leader, waited),
        };
        if is_connected { RpcError::Timeout } else { RpcError::TimeoutDueToConnectionLost }
    }

    fn is_connected_since(&self, id: u64, waited: Duration) -> bool {
        let since = self.shared.network.active_since(id);
        since.is_some_and(|since: Instant| since.elapsed() >= waited)
    }

    /// Whether this member is connected with enough others to elect a leader.
    pub(crate) fn has_quorum(&self) -> bool {
        self.has_quorum_since(Duration::ZERO)
    }

    fn has_quorum_since(&self, waited: Duration) -> bool {
        let mut voters = self.shared.reader.members();
        voters.retain(|member| !member.is_learner);
        let is_connected = |voter: &&Member| {
            voter.id == self.member_id() || self.is_connected_since(voter.id, waited)
        };
        voters.is_empty() || voters.iter().filter(is_connected).count() > voters.len() / 2
    }

    /// See [`Replica::transferee`](retcd_replica::Replica::transferee).
    pub(crate) fn transferee(&self, status: &Status) -> Option<u64> {
        self.shared.replica.transferee(status, &ServerEnvironment::new(self))
    }

    pub(crate) fn transfer_leader(&self, to: u64) {
        self.shared.replica.transfer_leader(to, &mut ServerEnvironment::new(self));
    }

    /// Transfers the leadership and waits until `to` leads, for at most `timeout`. Returns whether it does.
    pub(crate) async fn transfer_leader_and_wait(&self, to: u64, timeout: Duration) -> bool {
        tracing::info!(
            local_member_id = %format!("{:x}", self.shared.ids.member),
            transferee_member_id = %format!("{to:x}"),
            "leadership transfer starting"
        );
        let begun = Instant::now();
        let old_leader = self.leader().unwrap_or_default();
        self.transfer_leader(to);
        while begun.elapsed() < timeout {
            if self.leader() == Some(to) {
                tracing::info!(
                    local_member_id = %format!("{:x}", self.shared.ids.member),
                    old_leader_member_id = %format!("{old_leader:x}"),
                    new_leader_member_id = %format!("{to:x}"),
                    took = %logging::took(begun.elapsed()),
                    "leadership transfer finished"
                );
                return true;
            }
            tokio::time::sleep(TRANSFER_POLL).await;
        }
        false
    }

    /// Whether the voters that this member is connected to are a quorum without it.
    pub(crate) fn others_have_quorum(&self) -> bool {
        let mut voters = self.shared.reader.members();
        voters.retain(|member| !member.is_learner);
        let majority = voters.len() / 2 + 1;
        voters.retain(|voter| self.shared.network.active_since(voter.id).is_some());
        voters.len() >= majority
    }

    /// Transfers the leadership before a stop, so that the others need not wait for an election timeout.
    pub(crate) async fn transfer_before_stop(&self) {
        let status = self.replica().status();
        if status.role != Role::Leader {
            return;
        }
        if status.conf_state.voters.len() < 2 {
            tracing::info!(
                local_member_id = %format!("{:x}", status.id),
                current_leader_member_id = %format!("{:x}", status.id),
                "skipped leadership transfer for single voting member cluster"
            );
            return;
        }
        let Some(to) = self.transferee(&status) else {
            tracing::warn!("no other member can take over, stopping as the leader");
            return;
        };
        let timeout = 2 * self.shared.settings.election_timeout;
        if !self.transfer_leader_and_wait(to, timeout).await {
            tracing::warn!("leadership transfer failed, stopping as the leader");
        }
    }
}
