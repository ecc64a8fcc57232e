//! Advances an idle member's log during a key rotation.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use retcd_api::etcdserverpb::AlarmRequest;

use crate::node::Request;
use crate::services::{Services, inspection};

const ENTRY_INTERVAL: Duration = Duration::from_millis(500);

/// Proposes no-op entries while log segments use former encryption keys, so that they can be purged. Runs until it is dropped.
pub(super) async fn advance_log(services: Arc<Services>) {
    let Services { encryption, node, .. } = &*services;
    while encryption.has_source() {
        tokio::time::sleep(ENTRY_INTERVAL).await;
        if !encryption.needs_entries.swap(false, Ordering::Relaxed) {
            continue;
        }
        // A request that lists the alarms serves as a no-op entry.
        let _ = node.proposer.propose_detached(Request::Alarm, &AlarmRequest::default(), None);
        if !node.local.profile().holds_keys {
            let applied = inspection::applied_by_other_voters(&services).await;
            encryption.purgeable_index.fetch_max(applied, Ordering::Relaxed);
        }
    }
}
