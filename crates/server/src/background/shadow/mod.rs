//! The tasks of a [shadow member](crate::shadow).

mod comparison;
mod events;
mod hashes;
mod identities;
mod usage;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use retcd_replica::replacement::shadow_departure;
use retcd_state_machine::Reader;
use retcd_telemetry::reminder::Reminder;

pub(super) use self::comparison::compare;
pub(super) use self::identities::identities;
pub(super) use self::usage::measure;
use crate::node::{LocalMember, Proposer};

/// Polls only local state.
const PROMOTION_POLL: Duration = Duration::from_millis(20);

/// Proposes this member's removal for as long as it is a voter. It keeps voting meanwhile, because the removal may need its vote.
/// Runs until it is dropped.
pub(super) async fn leave_if_promoted(
    local: Arc<LocalMember>,
    proposer: Arc<Proposer>,
    reader: Reader,
) {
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

/// The timeout of a request to a voter, which may include a TLS handshake and a linearizable read.
fn request_timeout(local: &LocalMember) -> Duration {
    3 * local.peer_timeout()
}
