//! Lease renewals that do not wait for apply.
//!
//! A leader may renew a lease if it still led at some time after the client sent the request, and if no entry that was committed
//! by then ends the lease. A read index proves the first. For the second, the leader reads the entries up to that index that it has not
//! applied yet, instead of waiting for them:
//!
//! ```text
//!   log   … applied │ committed, not applied yet │ read index
//!            └ lessor    └ Unapplied: grants, revocations, checkpoints, attached keys, permissions
//! ```
//!
//! Every later leader gives the lease its full TTL from its own election on, which is after the request was sent. So the
//! guarantee holds however long the confirmation and the response take.
//!
//! Any member decides in the same way whether a lease is gone. A lease that has only expired is not gone: its revocation may be
//! lost with the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use retcd_mutants::{Mutant, is_on};
use retcd_state_machine::NoStoreLock;
use retcd_state_machine::lease::{Change, Renewed, changes_of};

use crate::environment::Environment;
use crate::reads::Need;
use crate::replica::Replica;

/// A read index that was obtained after a client had sent its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Confirmation {
    index: u64,
    /// The term in which this member led when it asked for the index.
    leading_term: Option<u64>,
}

impl Confirmation {
    /// Whether this member obtained the confirmation as the leader of `term`.
    pub fn is_of_leader(self, term: u64) -> bool {
        self.leading_term == Some(term)
    }

    pub fn index(self) -> u64 {
        self.index
    }
}

/// The state of a lease as of a [`Confirmation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseState {
    /// The lease may have expired, but is not revoked.
    Exists,
    /// The lease was revoked, or never granted.
    Gone,
    /// This member has to receive or apply more entries first.
    Undecided,
}

/// The changes to leases and permissions in committed, unapplied entries. Filled lazily, when a renewal needs it.
#[derive(Default)]
pub(crate) struct Unapplied {
    /// The entries after `applied` and up to `scanned` are recorded.
    applied: u64,
    scanned: u64,
    /// The indexes of each lease's grants, revocations and checkpoints, ascending.
    lifetimes: BTreeMap<i64, Vec<u64>>,
    attachments: BTreeMap<i64, Vec<(u64, Bytes)>>,
    permissions: Vec<u64>,
}

impl Unapplied {
    fn drop_applied(&mut self, applied: u64) {
        if applied <= self.applied {
            return;
        }
        (self.applied, self.scanned) = (applied, self.scanned.max(applied));
        self.lifetimes.retain(|_, indexes| {
            indexes.retain(|index| *index > applied);
            !indexes.is_empty()
        });
        self.attachments.retain(|_, keys| {
            keys.retain(|(index, _)| *index > applied);
            !keys.is_empty()
        });
        self.permissions.retain(|index| *index > applied);
    }

    fn add(&mut self, index: u64, data: &Bytes) {
        changes_of(data, |change| match change {
            Change::Lifetime { lease } => self.lifetimes.entry(lease).or_default().push(index),
            Change::Attachment { lease, key } => {
                self.attachments.entry(lease).or_default().push((index, key));
            }
            Change::Permissions => self.permissions.push(index),
        });
    }

    fn changes_lifetime(&self, lease: i64, up_to: u64) -> bool {
        self.lifetimes.get(&lease).is_some_and(|indexes| indexes[0] <= up_to)
            && !is_on(Mutant::RenewDespiteRevocation)
    }
}

impl<R: Copy + Ord> Replica<R> {
    /// Requests a read index, and answers as soon as it is known. The caller then gets its [`Confirmation`] from
    /// [`confirmed`](Self::confirmed), with the value that this call returns.
    pub fn confirm(
        &self,
        reply_to: R,
        environment: &mut impl Environment<ReplyTo = R>,
    ) -> Option<u64> {
        let leading_term = self.leading_term();
        if is_on(Mutant::RenewWithoutIndex) {
            environment.answer_reads(vec![reply_to]);
        } else {
            let need = if is_on(Mutant::RenewalsWaitForApply) { Need::State } else { Need::Index };
            self.join_round(reply_to, need, environment);
        }
        leading_term
    }

    /// To be called only after [`confirm`](Self::confirm) has answered.
    pub fn confirmed(&self, leading_term: Option<u64>) -> Confirmation {
        Confirmation { index: self.rounds.highest_index(), leading_term }
    }

    /// Confirms without a read index, if this member is the sole voter, has no learners and is [linearizable](Self::is_linearizable).
    pub fn confirm_alone(&self) -> Option<Confirmation> {
        self.is_linearizable().then(|| Confirmation { index: 0, leading_term: self.leading_term() })
    }

    /// Counts a request that `follower` has sent in `term` as a confirmation, if this member leads and the two are a quorum.
    pub fn confirm_by(&self, follower: u64, term: u64) -> Option<Confirmation> {
        let raft = self.raft();
        let index = raft.confirmed_index(follower, term).filter(|_| self.may_lead())?;
        Some(Confirmation { index, leading_term: Some(raft.term()) })
    }

    /// Renews leases as the leader. The result is `None` for a lease that cannot be renewed now, for whatever reason.
    pub fn renew_leases(
        &self,
        confirmation: Confirmation,
        leases: &[i64],
        now: Duration,
    ) -> Vec<Option<Renewed>> {
        let _no_store = NoStoreLock::enter();
        let has_led_since = {
            let raft = self.raft();
            raft.is_leader() && self.is_published(&raft) && confirmation.is_of_leader(raft.term())
        };
        let renew = |unapplied: &Unapplied| {
            let mut lessor = self.reader.lessor();
            let renew_one = |&lease: &i64| {
                let is_settled = !unapplied.changes_lifetime(lease, confirmation.index);
                is_settled.then(|| lessor.keep_alive(lease, now).ok())?
            };
            leases.iter().map(renew_one).collect()
        };
        let renewed = has_led_since.then(|| self.with_unapplied(confirmation, renew));
        renewed.flatten().unwrap_or_else(|| vec![None; leases.len()])
    }

    pub fn lease_states(&self, confirmation: Confirmation, leases: &[i64]) -> Vec<LeaseState> {
        let _no_store = NoStoreLock::enter();
        let states = self.with_unapplied(confirmation, |unapplied| {
            let lessor = self.reader.lessor();
            let state = |&lease: &i64| match lessor.exists(lease) {
                _ if unapplied.changes_lifetime(lease, confirmation.index) => LeaseState::Undecided,
                true => LeaseState::Exists,
                false => LeaseState::Gone,
            };
            leases.iter().map(state).collect()
        });
        states.unwrap_or_else(|| vec![LeaseState::Undecided; leases.len()])
    }

    /// The keys that unapplied entries may attach to these leases. `None` while permissions cannot be checked: this member lacks
    /// entries, or has not applied a change of users or roles.
    pub fn unapplied_keys(&self, confirmation: Confirmation, leases: &[i64]) -> Option<Vec<Bytes>> {
        let keys = |unapplied: &Unapplied| {
            if unapplied.permissions.first().is_some_and(|index| *index <= confirmation.index) {
                return None;
            }
            let attached = leases.iter().filter_map(|lease| unapplied.attachments.get(lease));
            let attached = attached.flatten().filter(|(index, _)| *index <= confirmation.index);
            Some(attached.map(|(_, key)| key.clone()).collect())
        };
        self.with_unapplied(confirmation, keys).flatten()
    }

    /// Calls `read` with the unapplied changes up to the confirmed index; `None` if this member lacks some of those entries. Each
    /// entry is reflected in the argument of `read`, in the applied state, or in both.
    fn with_unapplied<T>(
        &self,
        Confirmation { index, .. }: Confirmation,
        read: impl FnOnce(&Unapplied) -> T,
    ) -> Option<T> {
        let applied = self.reader.applied_index();
        if applied >= index {
            return Some(read(&Unapplied::default()));
        }
        let mut unapplied = self.unapplied.lock();
        unapplied.drop_applied(applied);
        if unapplied.scanned < index {
            let entries = self.raft().committed_data(unapplied.scanned, index)?;
            for (index, data) in &entries {
                unapplied.add(*index, data);
            }
            unapplied.scanned = index;
        }
        Some(read(&unapplied))
    }
}
