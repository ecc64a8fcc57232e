//! Keeps members of different [histories](retcd_state_machine::history) apart.
//!
//! Every Raft request, and the response to a stream request, has the sender's record in a header.
//! etcd members and older releases send none, and are accepted.
//!
//! Only responses from the configured peer URLs count against this member. Any host can send a
//! request with a member's IDs, such as a clone in a staging environment. The exception is a member
//! that has just bootstrapped: it may know no peer to ask, so it is notified of such requests.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use retcd_state_machine::history::{Conflict, HistoryRecord};

use crate::shared::Shared;
use crate::wire::headers::{self, CLUSTER_ID};

pub(crate) const HEADER: HeaderName = HeaderName::from_static("x-retcd-history");
/// The body of a 410 response to a fenced member. etcd members and older releases stop at any 410.
pub(crate) const FENCED: &str = "fenced history";

/// Polls only local state.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Adds this member's record to a request or a response.
pub(crate) fn add_header(shared: &Shared, headers: &mut HeaderMap) {
    let json = HeaderValue::from_bytes(&shared.inbox().history().to_json());
    headers.insert(HEADER, json.expect("the record has only names and numbers"));
}

pub(crate) fn of_sender(headers: &HeaderMap) -> Option<HistoryRecord> {
    HistoryRecord::from_json(headers.get(HEADER)?.as_bytes())
}

/// Whether a request of this cluster's ID must be refused for its history.
pub(crate) fn is_foreign(shared: &Shared, headers: &HeaderMap) -> bool {
    let inbox = shared.inbox();
    match of_sender(headers).and_then(|sender| sender.conflict(&inbox.history())) {
        None => false,
        Some(Conflict::Origin) => true,
        // As in etcd, the members that `--force-new-cluster` has removed learn of their removal.
        Some(Conflict::Log { .. }) => {
            !headers::sender(headers).is_some_and(|(id, _)| inbox.is_removed(id))
        }
    }
}

/// Tells the member of a stream request that has its cluster's ID, but is not from its cluster.
pub(crate) fn report_stranger(shared: &Shared, headers: &HeaderMap) {
    if headers::check(headers, shared.identity.cluster).is_ok()
        && let Some((id, urls)) = headers::sender(headers)
        && id != shared.identity.member
        && !shared.inbox().is_removed(id)
        && (shared.member(id).is_none() || is_foreign(shared, headers))
    {
        shared.inbox().stranger_called(id, &urls, of_sender(headers).as_ref());
    }
}

/// Whether the sender of a refused request belongs to the history that this one fences.
pub(crate) fn is_fenced(shared: &Shared, headers: &HeaderMap) -> bool {
    let cluster = headers::text(headers, &CLUSTER_ID).and_then(headers::parse_id);
    cluster.is_some_and(|id| shared.inbox().history().fences(id, of_sender(headers).as_ref()))
}

/// Completes if this member's history turns out to conflict with a peer's. A rolled-back member
/// looks as if it lagged, until it applies other entries than the peer has. A new member learns
/// its origin only after it has connected.
pub(crate) async fn until_conflict(shared: &Shared, peer: Option<HistoryRecord>) {
    let Some(peer) = peer else { return std::future::pending().await };
    loop {
        let changed = shared.history_changed.notified();
        let own = shared.inbox().history();
        if own.conflict(&peer).is_some() {
            return;
        }
        if own.applied() < peer.applied() {
            let _ = tokio::time::timeout(POLL_INTERVAL, changed).await;
        } else {
            changed.await;
        }
    }
}
