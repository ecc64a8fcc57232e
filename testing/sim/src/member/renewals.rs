//! Keep-alives at the leader: one attempt for a batch of leases, as the server makes it.

use std::collections::BTreeMap;

use retcd_api::etcdserverpb as pb;
use retcd_replica::leases::revoke_if_expired;
use retcd_replica::{Confirmation, LeaseState};

use super::Process;
use crate::disk::Disk;
use crate::environment::{Environment, Reply};

/// The batches that wait for a read index, by their calls.
#[derive(Default)]
pub(super) struct Renewals(BTreeMap<u64, Batch>);

struct Batch {
    leases: Vec<i64>,
    leading_term: Option<u64>,
    is_confirmed: bool,
}

impl Renewals {
    /// Returns whether the call is a keep-alive.
    pub(super) fn confirm(&mut self, call: u64) -> bool {
        self.0.get_mut(&call).map(|batch| batch.is_confirmed = true).is_some()
    }
}

impl Process {
    /// Takes a batch that `follower`, which may be this member, has sent in `term`.
    pub(crate) fn keep_alive(
        &mut self,
        call: u64,
        leases: Vec<i64>,
        (follower, term): (u64, u64),
        disk: &mut Disk,
        environment: &mut Environment,
    ) {
        if !self.replica.is_leader() {
            return environment.reply(call, Reply::Unknown);
        }
        let replica = &self.replica;
        if let Some(confirmation) =
            replica.confirm_alone().or_else(|| replica.confirm_by(follower, term))
        {
            return self.renew(call, &leases, confirmation, environment);
        }
        let batch = Batch { leases, leading_term: None, is_confirmed: false };
        self.local.renewals.0.insert(call, batch);
        let term = self.with(disk, environment, |replica, around| replica.confirm(call, around));
        self.local.renewals.0.entry(call).and_modify(|batch| batch.leading_term = term);
    }

    /// One step of the thread that serves keep-alives.
    pub(crate) fn renew_confirmed(&mut self, environment: &mut Environment) {
        let all = std::mem::take(&mut self.local.renewals.0);
        for (call, batch) in all {
            if batch.is_confirmed {
                let confirmation = self.replica.confirmed(batch.leading_term);
                self.renew(call, &batch.leases, confirmation, environment);
            } else {
                self.local.renewals.0.insert(call, batch);
            }
        }
    }

    fn renew(
        &mut self,
        call: u64,
        leases: &[i64],
        confirmation: Confirmation,
        environment: &mut Environment,
    ) {
        let renewed = self.replica.renew_leases(confirmation, leases, self.clock(environment.now));
        let Some(renewed) = renewed.into_iter().collect::<Option<Vec<_>>>() else {
            // In the other runs, leases expire only in their turn.
            let is_prompt = environment.plan.round_trip_ms.is_some();
            if let Some(term) = self.replica.leading_term().filter(|_| is_prompt) {
                let clock = self.clock(environment.now);
                revoke_if_expired(&self.reader, leases.iter().copied(), clock, |revoke| {
                    self.local.expire(revoke, term, environment);
                });
            }
            let is_gone =
                self.replica.lease_states(confirmation, leases).contains(&LeaseState::Gone);
            let reply =
                if is_gone { Reply::Refused("not found".to_owned()) } else { Reply::Unknown };
            return environment.reply(call, reply);
        };
        let checkpointed = leases.iter().zip(renewed).filter(|(_, it)| it.needs_checkpoint_clear);
        let checkpoints: Vec<_> =
            checkpointed.map(|(&id, _)| pb::LeaseCheckpoint { id, remaining_ttl: 0 }).collect();
        if checkpoints.is_empty() {
            return environment.reply(call, Reply::Renewed);
        }
        let lease_checkpoint = Some(pb::LeaseCheckpointRequest { checkpoints });
        let request = pb::InternalRaftRequest { lease_checkpoint, ..Default::default() };
        self.local.propose(Some(call), request, None, environment.now);
    }
}
