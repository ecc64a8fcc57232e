//! Shadow member (`--shadow`): a learner that applies the log of a cluster, compares the result with the voters', and changes nothing.
//!
//! For the cluster it is an ordinary learner. These rules keep it harmless:
//!
//! | rule | where |
//! |---|---|
//! | it never campaigns | `retcd_consensus::Node::forbid_campaigns` |
//! | it neither takes a voter's place nor asks for a promotion | `retcd_replica::replacement::Plan::to_shadow` |
//! | it removes itself if it is promoted | [`leave_if_promoted`] |
//! | it proposes no request except its own attributes and logins | `NodeHandle::check_shadow` |
//! | it gives peers no hash, since etcd raises CORRUPT for a learner that differs | `services/peer_requests.rs` |
//! | its files never become another member's, nor the reverse | [`record`] |

mod comparison;
pub(crate) mod record;
mod report;
mod search;
mod usage;

use std::time::Duration;

use retcd_replica::replacement::shadow_departure;
use retcd_state_machine::Reader;

pub(super) use self::comparison::compare;
pub(crate) use self::report::Shadow;
pub(super) use self::usage::measure;
use crate::node::NodeHandle;
use crate::reminder::Reminder;

/// Polls only local state.
const PROMOTION_POLL: Duration = Duration::from_millis(20);

/// Proposes this member's removal for as long as it is a voter. It keeps voting meanwhile, because the removal may need its vote.
/// Runs until it is dropped.
pub(super) async fn leave_if_promoted(node: NodeHandle, reader: Reader) {
    let mut warning = Reminder::default();
    loop {
        tokio::time::sleep(PROMOTION_POLL).await;
        let own = reader.member(node.member_id());
        let Some(removal) = own.as_ref().and_then(shadow_departure) else { continue };
        if warning.is_due() {
            tracing::warn!("this shadow member was promoted to a voter; it removes itself");
        }
        // A leader silently drops the proposal until it has applied the promotion. A repeated removal is rejected without harm.
        let _ =
            tokio::time::timeout(node.election_timeout() / 4, node.propose_change(removal)).await;
    }
}
