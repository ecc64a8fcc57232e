//! [`Leadership`]: Raft's ticks, elections and leadership transfers.
//!
//! Leadership changes sooner than by Raft's timeouts in four cases:
//! - a leader's **process has exited** (its streams broke and its port refuses connections): its followers start an
//!   [`EarlyElection`];
//! - a leader's **disk stalls or is full**: it transfers the leadership, since it still sends
//!   heartbeats and no other member would start an election;
//! - a member with a higher **priority** has kept up for a while;
//! - a leader **stops**: it transfers the leadership first.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::MutexGuard;
use retcd_api::raftpb::Entry;
use retcd_config::logging;
use retcd_consensus::{EvictedEntries, MissingEntries, Role};
use retcd_replica::{EarlyElection, Replica};
use retcd_storage::wal::Excerpt;

use super::channels::Channels;
use super::database::Database;
use super::environment::ServerEnvironment;
use super::local_member::{LocalMember, millis};
use super::mailbox::ReplyTo;
use super::membership::Membership;
use super::status::Status;

/// How often a leadership transfer is checked for completion. This polls only local state.
const TRANSFER_POLL: Duration = Duration::from_millis(5);

pub(crate) struct Leadership {
    pub(super) local: Arc<LocalMember>,
    pub(super) channels: Arc<Channels>,
    pub(super) database: Arc<Database>,
    pub(super) membership: Arc<Membership>,
    pub(super) status: Arc<Status>,
    pub(super) replica: Arc<Replica<ReplyTo>>,
    /// When the last heartbeats were sent, in milliseconds of the node's clock; 0 while this member does not lead.
    pub(super) heartbeats_sent_at: AtomicU64,
}

impl Leadership {
    /// Moves Raft's clock by one tick.
    pub(crate) fn tick(&self) {
        let problem = self.database.storage().disk_problem(self.local.election_timeout());
        let is_leader = self.replica.tick(problem, &mut ServerEnvironment::new(&*self.channels));
        self.note_heartbeats(is_leader);
        let (replica, now) = (&self.replica, self.local.now());
        self.channels.scheduler().tick(replica.stalled_for(now).max(replica.applying_for(now)));
    }

    /// Counts heartbeats that are sent late: more than two intervals after the previous ones, as in etcd.
    fn note_heartbeats(&self, is_leader: bool) {
        let now = if is_leader { millis(self.local.now()).max(1) } else { 0 };
        let before = self.heartbeats_sent_at.swap(now, Ordering::Relaxed);
        let interval = self.local.settings.heartbeat_interval;
        let expected = 2 * interval;
        let passed = Duration::from_millis(now.saturating_sub(before));
        if before == 0 || passed <= expected {
            return;
        }
        for to in self.membership.peers.lock().keys() {
            self.local.metrics.server_heartbeat_send_failures_total.increment();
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
        let mut raft = self.replica.raft();
        if raft.leader() == 0 {
            (0..ticks).for_each(|_| raft.tick());
        }
        self.react(raft);
    }

    /// Starts an election, if Raft allows it.
    pub(crate) fn campaign(&self) {
        self.replica.campaign(&mut ServerEnvironment::new(&*self.channels));
    }

    pub(super) async fn campaign_early(self: Arc<Self>, first: EarlyElection) {
        let mut next = Some(first);
        while let Some(election) = next {
            tokio::time::sleep(self.local.until(election.due())).await;
            next =
                self.replica.campaign_early(election, &mut ServerEnvironment::new(&*self.channels));
        }
    }

    /// See [`Replica::transferee`](retcd_replica::Replica::transferee).
    pub(crate) fn transferee(&self, status: &retcd_consensus::Status) -> Option<u64> {
        self.replica.transferee(status, &ServerEnvironment::new(&*self.channels))
    }

    pub(crate) fn transfer_leader(&self, to: u64) {
        self.replica.transfer_leader(to, &mut ServerEnvironment::new(&*self.channels));
    }

    /// Transfers the leadership and waits until `to` leads, for at most `timeout`. Returns whether it does.
    pub(crate) async fn transfer_leader_and_wait(&self, to: u64, timeout: Duration) -> bool {
        tracing::info!(
            local_member_id = %format!("{:x}", self.local.ids.member),
            transferee_member_id = %format!("{to:x}"),
            "leadership transfer starting"
        );
        let begun = Instant::now();
        let old_leader = self.status.leader().unwrap_or_default();
        self.transfer_leader(to);
        while begun.elapsed() < timeout {
            if self.status.leader() == Some(to) {
                tracing::info!(
                    local_member_id = %format!("{:x}", self.local.ids.member),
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

    /// Transfers the leadership before a stop, so that the others need not wait for an election timeout.
    pub(crate) async fn transfer_before_stop(&self) {
        let status = self.replica.status();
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
        let timeout = 2 * self.local.settings.election_timeout;
        if !self.transfer_leader_and_wait(to, timeout).await {
            tracing::warn!("leadership transfer failed, stopping as the leader");
        }
    }

    pub(crate) fn send_missing(&self, missing: MissingEntries, excerpt: Excerpt) {
        let mut raft = self.replica.raft();
        raft.send_missing(missing, excerpt.before, excerpt.entries);
        self.react(raft);
    }

    pub(crate) fn send_evicted(&self, wanted: EvictedEntries, entries: Vec<Entry>) {
        let mut raft = self.replica.raft();
        raft.send_evicted(wanted, entries);
        self.react(raft);
    }

    /// To be called after a change of Raft's state.
    pub(super) fn react(&self, raft: MutexGuard<'_, retcd_consensus::Node>) {
        self.replica.react(raft, &mut ServerEnvironment::new(&*self.channels));
    }
}
