//! Lease expiry: the leader periodically revokes the leases that have expired by its clock.

use std::time::Duration;

use retcd_config::{Config, Gate};
use retcd_replica::leases;
use retcd_state_machine::Reader;

use crate::node::{LocalMember, Node, Proposer, Request};

/// How often the leader looks for expired leases, as in etcd.
const INTERVAL: Duration = Duration::from_millis(500);

/// Revokes expired leases. With the gate `LeaseCheckpoint`, also checkpoints the remaining TTLs of
/// long leases.
pub(crate) async fn run(node: &Node, reader: &Reader, config: &Config) {
    let Node { local, status, proposer, .. } = node;
    let writes_checkpoints = config.feature_gates.is_enabled(Gate::LeaseCheckpoint);
    let mut interval = tokio::time::interval(INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        let Some(term) = status.leading_term() else { continue };
        revoke_expired(local, proposer, reader, term);
        if writes_checkpoints {
            leases::write_checkpoints(reader, local.now(), |checkpoints| {
                let _ = proposer.propose_as_leader(term, Request::LeaseCheckpoint, &checkpoints);
            });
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
