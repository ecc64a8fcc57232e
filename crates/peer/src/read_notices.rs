//! Read notices: tell another member of reads after which its watchers want progress (see [`Topic`]).
//!
//! Each response says which topics the member wants. Others are sent only to learn that again, once in a [`REFRESH`]. A notice
//! that is lost costs time and nothing else, so none is repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use retcd_state_machine::watch::Topic;

use super::own_requests::{Caller, decoded};
use super::shared::{Peer, Shared};
use super::wire::own;

/// How often a member's topics are refreshed. Stale topics only delay progress notifications.
const REFRESH: Duration = Duration::from_secs(1);
/// The pause between two requests to a member. Reads collect meanwhile.
const PAUSE: Duration = Duration::from_millis(2);

/// For one peer.
#[derive(Default)]
pub(crate) struct ReadNotices {
    wanted: BTreeSet<Topic>,
    /// When the last request left.
    asked: Option<Instant>,
    /// The highest revision of each topic.
    waiting: BTreeMap<Topic, i64>,
    is_sending: bool,
    /// While nothing is being sent.
    caller: Caller,
}

/// Never waits.
pub(crate) fn announce(shared: &Arc<Shared>, peer: &Arc<Peer>, topic: Topic, revision: i64) {
    let mut notices = peer.read_notices.lock();
    let is_stale = || notices.asked.is_none_or(|asked| asked.elapsed() >= REFRESH);
    if !(notices.wanted.contains(&topic) || !notices.is_sending && is_stale()) {
        return;
    }
    let highest = notices.waiting.entry(topic).or_default();
    *highest = revision.max(*highest);
    if !std::mem::replace(&mut notices.is_sending, true) {
        let caller = std::mem::take(&mut notices.caller);
        drop(notices);
        shared.spawn(&peer.stop, send(shared.clone(), peer.clone(), caller));
    }
}

async fn send(shared: Arc<Shared>, peer: Arc<Peer>, mut caller: Caller) {
    loop {
        let waiting = {
            let mut notices = peer.read_notices.lock();
            if notices.waiting.is_empty() {
                (notices.is_sending, notices.caller) = (false, caller);
                return;
            }
            notices.asked = Some(Instant::now());
            std::mem::take(&mut notices.waiting)
        };
        let next = tokio::time::Instant::now() + PAUSE;
        let (topics, revisions) =
            waiting.iter().map(|(topic, revision)| (topic.0, *revision)).unzip();
        let reads = own::Reads { topics, revisions };
        let answer = caller
            .call(&shared, (&peer.urls.pick(), own::READS), &reads, shared.settings.dial_timeout)
            .await;
        let wanted = answer.ok().and_then(|answer| decoded::<own::Topics>(&answer).ok());
        peer.read_notices.lock().wanted =
            wanted.unwrap_or_default().topics.into_iter().map(Topic).collect();
        tokio::time::sleep_until(next).await;
    }
}
