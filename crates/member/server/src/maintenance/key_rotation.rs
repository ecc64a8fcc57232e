//! Advances an idle member's log during a key rotation.

use std::sync::atomic::Ordering;
use std::time::Duration;

use retcd_api::etcdserverpb::AlarmRequest;
use retcd_state_machine::Reader;
use retcd_storage_thread::encryption::Encryption;

use crate::node::{Node, Request};

const ENTRY_INTERVAL: Duration = Duration::from_millis(500);

/// Proposes no-op entries while log segments use former encryption keys, so that they can be
/// purged.
pub(crate) async fn advance_log(node: &Node, reader: &Reader, encryption: &Encryption) {
    while encryption.has_source() {
        tokio::time::sleep(ENTRY_INTERVAL).await;
        if !encryption.needs_entries.swap(false, Ordering::Relaxed) {
            continue;
        }
        // A request that lists the alarms serves as a no-op entry.
        let _ = node.proposer.propose_detached(Request::Alarm, &AlarmRequest::default(), None);
        if !node.local.profile().holds_keys {
            let applied = applied_by_all_voters(node, reader).await;
            encryption.purgeable_index.fetch_max(applied, Ordering::Relaxed);
        }
    }
}

/// The highest index that this member and all other voters have applied; 0 if a voter does not
/// answer.
async fn applied_by_all_voters(node: &Node, reader: &Reader) -> u64 {
    let mut voters = reader.members();
    voters.retain(|member| !member.is_learner && member.id != node.local.member_id());
    let mut applied = u64::MAX;
    for voter in voters {
        let state = node.membership.state_of(&voter, node.local.peer_timeout()).await;
        let status = state.ok().flatten().and_then(|state| state.status);
        applied = applied.min(status.map_or(0, |status| status.raft_applied_index));
    }
    applied.min(reader.applied_index())
}
