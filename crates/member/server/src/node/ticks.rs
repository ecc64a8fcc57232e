//! Raft's clock: ticks for heartbeats and elections.

use std::time::{Duration, Instant};

use retcd_config::Config;

use super::Node;

/// How long `advance_ticks` waits for a quorum to connect. After that, the normal election timeout applies.
const PEERS_TIMEOUT: Duration = Duration::from_secs(5);
const PEERS_POLL: Duration = Duration::from_millis(10);

pub(crate) async fn tick(node: &Node, config: &Config) {
    let mut interval = tokio::time::interval(config.heartbeat_interval);
    // As in etcd. A burst of ticks after a pause would leave no time for a round trip.
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    loop {
        interval.tick().await;
        node.leadership.tick();
    }
}

/// Brings the first election forward, as soon as a quorum is connected: an earlier election could not succeed.
pub(crate) async fn advance(node: &Node, config: &Config) {
    let Node { membership, status, leadership, .. } = node;
    let begun = Instant::now();
    while config.initial_election_tick_advance && begun.elapsed() < PEERS_TIMEOUT {
        tokio::time::sleep(PEERS_POLL).await;
        if status.leader().is_some() {
            return;
        }
        if status.is_sole_voter()
            || membership.connected_count(Duration::ZERO) > membership.members_known() / 2
        {
            leadership.advance_ticks(config.election_ticks().saturating_sub(1));
            return;
        }
    }
}
