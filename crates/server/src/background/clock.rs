//! Raft's clock: ticks for heartbeats and elections.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::node::{Leadership, Membership, Status};

/// How long `advance_ticks` waits for a quorum to connect. After that, the normal election timeout applies.
const PEERS_TIMEOUT: Duration = Duration::from_secs(5);
const PEERS_POLL: Duration = Duration::from_millis(10);

/// Ticks until it is dropped.
pub(super) async fn tick(leadership: Arc<Leadership>, interval: Duration) {
    let mut interval = tokio::time::interval(interval);
    // As in etcd. A burst of ticks after a pause would leave no time for a round trip.
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    loop {
        interval.tick().await;
        leadership.tick();
    }
}

/// Brings the first election forward, as soon as a quorum is connected: an earlier election could not succeed.
pub(super) async fn advance_ticks(
    membership: Arc<Membership>,
    status: Arc<Status>,
    leadership: Arc<Leadership>,
    election_ticks: usize,
) {
    let begun = Instant::now();
    while begun.elapsed() < PEERS_TIMEOUT {
        tokio::time::sleep(PEERS_POLL).await;
        if status.leader().is_some() {
            return;
        }
        if status.is_sole_voter()
            || membership.connected_count(Duration::ZERO) > membership.members_known() / 2
        {
            leadership.advance_ticks(election_ticks.saturating_sub(1));
            return;
        }
    }
}
