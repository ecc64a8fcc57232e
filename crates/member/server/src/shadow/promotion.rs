//! A shadow that is promoted removes itself.

use std::time::Duration;

use retcd_replica::replacement::shadow_departure;
use retcd_state_machine::Reader;
use retcd_telemetry::reminder::Reminder;

use crate::node::Node;

/// Polls only local state.
const PROMOTION_POLL: Duration = Duration::from_millis(20);

/// Proposes this member's removal for as long as it is a voter. It keeps voting meanwhile, because the removal may need its vote.
pub(crate) async fn leave_if_promoted(node: &Node, reader: &Reader) {
    let Node { local, proposer, .. } = node;
    let mut warning = Reminder::default();
    loop {
        tokio::time::sleep(PROMOTION_POLL).await;
        let own = reader.member(local.member_id());
        let Some(removal) = own.as_ref().and_then(shadow_departure) else { continue };
        if warning.is_due() {
            tracing::warn!("this shadow member was promoted to a voter; it removes itself");
        }
        // A leader silently drops the proposal until it has applied the promotion. A repeated removal is rejected without harm.
        let _ =
            tokio::time::timeout(local.election_timeout() / 4, proposer.propose_change(removal))
                .await;
    }
}
