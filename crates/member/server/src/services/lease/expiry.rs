//! Lease expiry: the leader periodically revokes the leases that have expired by its clock.

use std::time::Duration;

use retcd_config::{Config, Gate};
use retcd_replica::leases;
use retcd_state_machine::Reader;

use crate::node::{LocalMember, Node, Proposer, Request};

/// How often the leader looks for expired leases, as in etcd.
const INTERVAL: Duration = Duration::from_millis(500);

/// Revokes expired leases, and checkpoints the remaining TTLs of long ones. Where etcd may become
/// the leader, checkpoints need the gate `LeaseCheckpoint`.
pub(crate) async fn run(node: &Node, reader: &Reader, config: &Config) {
    let Node { local, status, proposer, .. } = node;
    let has_gate = config.feature_gates.is_enabled(Gate::LeaseCheckpoint);
    let is_off = config.feature_gates.is_switched_off(Gate::LeaseCheckpoint);
    // The term in which this member has found that no checkpoint is left.
    let mut cleared_term = None;
    let mut interval = tokio::time::interval(INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        let Some(term) = status.leading_term() else { continue };
        revoke_expired(local, proposer, reader, term);
        let propose = |checkpoints| {
            let _ = proposer.propose_as_leader(term, Request::LeaseCheckpoint, &checkpoints);
        };
        if has_gate || !is_off && !reader.follows_etcd_rules() {
            leases::write_checkpoints(reader, local.now(), propose);
            cleared_term = None;
        } else if cleared_term != Some(term)
            && (is_off || reader.may_have_etcd_members() || reader.downgrade().is_enabled)
        {
            // The log may still have checkpoints to apply.
            let is_applied = node.reads.read_barrier().await.is_ok();
            if is_applied && leases::clear_checkpoints(reader, propose) {
                cleared_term = Some(term);
            }
        }
    }
}

/// Advances the lease clock. A leader returns once the expired leases are revoked, or it has lost the leadership.
pub(crate) async fn advance_lease_clock(node: Node, reader: Reader, by: Duration) {
    const POLL: Duration = Duration::from_millis(1);
    // A new leader restarts all TTLs with its first entry.
    if node.status.is_leader() {
        let _ = node.reads.read_barrier().await;
    }
    reader.lessor().advance_clock(by);
    while let Some(term) = node.status.leading_term()
        && reader.lessor().has_expired(node.local.now())
    {
        revoke_expired(&node.local, &node.proposer, &reader, term);
        tokio::time::sleep(POLL).await;
    }
}

fn revoke_expired(local: &LocalMember, proposer: &Proposer, reader: &Reader, term: u64) {
    leases::revoke_expired(reader, local.now(), |revoke| proposer.propose_expiry(term, revoke));
}
