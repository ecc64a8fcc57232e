//! Proposals driven by the leader's clock: lease expiry and lease checkpoints.

use std::time::Duration;

use retcd_api::etcdserverpb::{LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest};
use retcd_mutants::{Mutant, is_on};
use retcd_state_machine::Reader;

/// The most revocations per call. With two calls a second, at most a thousand leases are revoked per second.
const REVOKES_MAX: usize = 500;
const CHECKPOINTS_MAX: usize = 1000;

/// Proposes to revoke the leases that have expired by the leader's clock. Each revocation goes through the log, so every member
/// deletes the keys at the same revision. A refused proposal is retried: the lessor reports the lease as expired again later.
pub fn revoke_expired(reader: &Reader, now: Duration, mut propose: impl FnMut(LeaseRevokeRequest)) {
    let now = if is_on(Mutant::ExpireEarly) { now + Duration::from_secs(1) } else { now };
    let expired = reader.lessor().take_expired(now, REVOKES_MAX);
    for id in expired {
        propose(LeaseRevokeRequest { id });
    }
}

/// Proposes at once to revoke those of `leases` that have expired. Their renewals wait for the revocation, and block later
/// responses on their streams.
pub fn revoke_if_expired(
    reader: &Reader,
    leases: impl Iterator<Item = i64>,
    now: Duration,
    mut propose: impl FnMut(LeaseRevokeRequest),
) {
    let expired: Vec<i64> = leases.filter(|id| reader.lessor().take_if_expired(*id, now)).collect();
    for id in expired {
        propose(LeaseRevokeRequest { id });
    }
}

/// Proposes checkpoints with the remaining TTLs of long leases, for the next leader.
pub fn write_checkpoints(
    reader: &Reader,
    now: Duration,
    propose: impl FnOnce(LeaseCheckpointRequest),
) {
    // Proposed under the lessor's lock, so that the checkpoint of a concurrent renewal follows this checkpoint in the log.
    let mut lessor = reader.lessor();
    let checkpoints = lessor.due_checkpoints(now, CHECKPOINTS_MAX);
    if !checkpoints.is_empty() {
        propose(LeaseCheckpointRequest { checkpoints });
    }
}

/// Proposes to clear stored checkpoints. Returns true if none is left.
///
/// etcd without the gate `LeaseCheckpoint` never clears one, and renews the lease only by the time
/// in it.
pub fn clear_checkpoints(reader: &Reader, propose: impl FnOnce(LeaseCheckpointRequest)) -> bool {
    let clear = |id| LeaseCheckpoint { id, remaining_ttl: 0 };
    let checkpoints: Vec<_> =
        reader.lessor().checkpointed().take(CHECKPOINTS_MAX).map(clear).collect();
    let is_done = checkpoints.is_empty();
    if !is_done {
        propose(LeaseCheckpointRequest { checkpoints });
    }
    is_done
}
