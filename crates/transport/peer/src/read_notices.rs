//! Read notices: report linearizable reads to other members, so that their watchers of the same [`Topic`] get progress notifications.
//!
//! Each response lists the topics that the peer watches. A read of any other topic is sent only to refresh that list, at most
//! once per [`REFRESH_INTERVAL`]. A lost notice only delays a progress notification, so notices are not retried.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use retcd_routes::PeerRoute;
use retcd_state_machine::watch::Topic;

use super::own_requests::{Caller, decoded};
use super::shared::{Peer, Shared};
use super::wire::own;

/// How often a member's topics are refreshed. Stale topics only delay progress notifications.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between two requests to a member. Reads are batched meanwhile.
const SEND_INTERVAL: Duration = Duration::from_millis(2);

/// The read notice state for one peer.
#[derive(Default)]
pub(crate) struct ReadNotices {
    wanted: BTreeSet<Topic>,
    /// When the last request was sent.
    asked: Option<Instant>,
    /// Unsent notices: the highest revision read for each topic.
    waiting: BTreeMap<Topic, i64>,
    is_sending: bool,
}

/// Queues a notice if `peer` watches `topic` or its topic list is stale, and starts a send task if none runs. Never blocks.
pub(crate) fn announce(shared: &Arc<Shared>, peer: &Arc<Peer>, topic: Topic, revision: i64) {
    let mut notices = peer.read_notices.lock();
    let is_stale = || notices.asked.is_none_or(|asked| asked.elapsed() >= REFRESH_INTERVAL);
    if !(notices.wanted.contains(&topic) || !notices.is_sending && is_stale()) {
        return;
    }
    let highest = notices.waiting.entry(topic).or_default();
    *highest = revision.max(*highest);
    if !std::mem::replace(&mut notices.is_sending, true) {
        drop(notices);
        shared.spawn(&peer.stop, send(shared.clone(), peer.clone()));
    }
}

async fn send(shared: Arc<Shared>, peer: Arc<Peer>) {
    let caller = Caller(peer.pool.clone());
    loop {
        let waiting = {
            let mut notices = peer.read_notices.lock();
            if notices.waiting.is_empty() {
                notices.is_sending = false;
                return;
            }
            notices.asked = Some(Instant::now());
            std::mem::take(&mut notices.waiting)
        };
        let next = tokio::time::Instant::now() + SEND_INTERVAL;
        let (topics, revisions) =
            waiting.iter().map(|(topic, revision)| (topic.0, *revision)).unzip();
        let reads = own::Reads { topics, revisions };
        let answer = caller
            .call(
                &shared,
                (&peer.urls.pick(), PeerRoute::ReadNotices),
                &reads,
                shared.settings.dial_timeout,
            )
            .await;
        let wanted = answer.ok().and_then(|answer| decoded::<own::Topics>(&answer).ok());
        peer.read_notices.lock().wanted =
            wanted.unwrap_or_default().topics.into_iter().map(Topic).collect();
        tokio::time::sleep_until(next).await;
    }
}
