//! [`Status`]: the leader, the term and this member's role.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use retcd_api::error::RpcError;
use retcd_replica::Replica;
use retcd_state_machine::cluster::MemberKind;
use tokio::sync::Notify;

use super::channels::RUNTIME;
use super::local_member::LocalMember;
use super::mailbox::ReplyTo;
use super::membership::Membership;

/// How often a waiting call checks for a leader. This polls only local state.
const LEADER_POLL: Duration = Duration::from_millis(5);

/// Raft's part of a member's status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RaftStatus {
    pub(crate) leader: Option<u64>,
    pub(crate) term: u64,
    pub(crate) committed: u64,
    pub(crate) is_learner: bool,
}

pub(crate) struct Status {
    pub(super) local: Arc<LocalMember>,
    pub(super) membership: Arc<Membership>,
    pub(super) replica: Arc<Replica<ReplyTo>>,
    /// For each runtime: wakes its streams that require a leader, so that they need no timers.
    pub(super) leader_checks: Box<[Notify]>,
    /// The first entry of a term was applied.
    pub(super) term_began: Notify,
    /// A database of another member has replaced the state.
    pub(super) database_installed: Notify,
    /// Why members cannot catch up with this leader, by their IDs.
    pub(super) outrun: Mutex<BTreeMap<u64, String>>,
}

impl Status {
    pub(crate) fn summary(&self) -> RaftStatus {
        RaftStatus {
            leader: self.serving_leader(),
            term: self.term(),
            committed: self.replica.committed(),
            is_learner: self.is_learner(),
        }
    }

    pub(crate) fn term(&self) -> u64 {
        self.replica.term()
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        self.replica.leader()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.replica.is_leader()
    }

    pub(crate) fn leading_term(&self) -> Option<u64> {
        self.replica.leading_term()
    }

    /// See [`Replica::serving_leader`](retcd_replica::Replica::serving_leader).
    pub(crate) fn serving_leader(&self) -> Option<u64> {
        self.replica.serving_leader().filter(|_| !self.is_learner_without_leader())
    }

    pub(crate) fn is_sole_voter(&self) -> bool {
        self.replica.is_sole_voter()
    }

    pub(crate) fn is_learner(&self) -> bool {
        self.replica.is_learner()
    }

    /// Whether this member votes and holds keys. The member list may not show yet that it is an
    /// arbiter.
    pub(crate) fn is_full_voter(&self) -> bool {
        !self.is_learner() && self.kind().is_full()
    }

    /// Whether this member is a learner other than an observer.
    pub(crate) fn is_promotable(&self) -> bool {
        self.is_learner() && self.kind() != MemberKind::Observer
    }

    pub(crate) fn kind(&self) -> MemberKind {
        self.replica.kind()
    }

    pub(crate) fn is_learner_without_leader(&self) -> bool {
        // An observer forgets a silent leader by itself.
        let is_silent =
            || self.kind() != MemberKind::Observer && self.replica.raft().is_leader_silent();
        self.is_learner() && (self.leader().is_none() || is_silent())
    }

    /// Whether this follower lags far behind, or is receiving a snapshot: an etcd leader does not reveal the lag while it sends one.
    pub(crate) fn is_catching_up(&self) -> bool {
        let Some(leader) = self.leader().filter(|id| *id != self.local.member_id()) else {
            return false;
        };
        let receiving = &self.local.metrics.network_snapshot_receive_inflights_total;
        self.replica.raft().lag().is_some()
            || receiving.get([&format!("{leader:x}")]).is_some_and(|count| count.get() > 0.0)
    }

    /// Why members cannot catch up with this leader.
    pub(crate) fn outrun_members(&self) -> Vec<String> {
        self.outrun.lock().values().cloned().collect()
    }

    /// Waits until this member has applied the first entry of a new leader, which may be itself.
    pub(crate) async fn term_began(&self) {
        self.term_began.notified().await;
    }

    /// Completes when a database from another member is next installed, counted from this call rather than from the first poll.
    pub(crate) fn database_installed(&self) -> impl Future<Output = ()> {
        self.database_installed.notified()
    }

    /// See [`Replica::is_blocked`].
    pub(crate) fn is_blocked(&self) -> bool {
        self.replica.is_blocked()
    }

    /// Whether another member leads.
    pub(crate) fn is_follower(&self) -> bool {
        self.leader().is_some_and(|leader| leader != self.local.member_id())
    }

    /// Awaits a call, unless it takes long while this member is blocked.
    pub(crate) async fn unless_blocked<T>(
        &self,
        call: impl Future<Output = T>,
    ) -> Result<T, RpcError> {
        let mut call = pin!(call);
        loop {
            match tokio::time::timeout(self.local.blocked_timeout(), &mut call).await {
                Ok(result) => return Ok(result),
                Err(_) if self.is_blocked() => return Err(RpcError::Timeout),
                Err(_) => {}
            }
        }
    }

    /// Whether there has been no leader for three election timeouts. Streams that require a leader are then closed.
    pub(crate) fn has_lost_leader(&self) -> bool {
        if self.serving_leader().is_some() {
            return false;
        }
        let since = self.replica.leader_changes().lost_at;
        self.local.now().saturating_sub(since) >= 3 * self.local.settings.election_timeout
    }

    /// Wakes this thread's streams that require a leader, if they may have to end.
    pub(crate) fn check_leader(&self) {
        if self.has_lost_leader() || self.is_blocked() {
            self.leader_checks[usize::from(RUNTIME.get())].notify_waiters();
        }
    }

    /// Waits until a [check](Self::check_leader) on this thread finds a problem.
    pub(crate) async fn leader_problem(&self) {
        self.leader_checks[usize::from(RUNTIME.get())].notified().await;
    }

    /// Waits for a leader, as long as an election may be in progress.
    ///
    /// # Errors
    /// [`RpcError::NoLeader`] when too few members are connected, or after an election timeout without a leader.
    pub(crate) async fn next_leader(&self) -> Result<(), RpcError> {
        while self.leader().is_none() {
            let since = self.replica.leader_changes().lost_at;
            let is_over =
                self.local.now().saturating_sub(since) >= self.local.settings.election_timeout;
            if is_over || !self.membership.has_quorum() {
                return Err(RpcError::NoLeader);
            }
            tokio::time::sleep(LEADER_POLL).await;
        }
        Ok(())
    }

    /// The error of a request that was proposed `waited` ago and is not applied yet.
    pub(super) fn timeout_error(&self, waited: Duration) -> RpcError {
        let started = self.local.now().saturating_sub(waited);
        if let Some(elected) = self.replica.leader_changes().elected_at
            && started > elected.saturating_sub(2 * self.local.election_timeout())
            && started < elected
        {
            return RpcError::TimeoutDueToLeaderFail;
        }
        let is_connected = match self.leader() {
            None => true,
            Some(leader) if leader == self.local.ids.member => {
                self.membership.has_quorum_since(waited)
            }
            Some(leader) => self.membership.is_connected_since(leader, waited),
        };
        if is_connected { RpcError::Timeout } else { RpcError::TimeoutDueToConnectionLost }
    }
}
