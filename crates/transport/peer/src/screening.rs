//! Screening: keeps a member that has lost its log from voting under its old ID.
//!
//! A member of a new cluster may start while no other member answers. It then cannot tell its first
//! start from the loss of its disk. So it drops each peer's messages until that peer's member list
//! shows it as unstarted. The screening ends when the member has a leader, before it publishes
//! itself.
//!
//! A peer that this member cannot dial has to send its messages by POST, and tells in a header what
//! its list would show.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::{HeaderMap, HeaderName};
use parking_lot::Mutex;
use retcd_telemetry::reminder::Reminder;
use tokio::time::sleep;

use super::client::Client;
use super::shared::{Peer, Shared};
use super::wire::headers;
use super::{Ids, MemberClient};

/// The ID of the addressee, if the sender lists it as unstarted.
const UNSTARTED: HeaderName = HeaderName::from_static("x-retcd-unstarted");

/// How often local state is checked for a leader and for new peers.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Pause after a request has failed, however long that took.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Screening {
    is_on: AtomicBool,
    admitted: Mutex<BTreeSet<u64>>,
    /// The URLs that peers advertise in their requests. `--initial-cluster` may be outdated.
    advertised: Mutex<BTreeMap<u64, Vec<String>>>,
}

impl Screening {
    pub(crate) fn begin(&self) {
        self.is_on.store(true, Ordering::Release);
    }

    pub(crate) fn admits(&self, sender: u64) -> bool {
        !self.is_on.load(Ordering::Acquire) || self.admitted.lock().contains(&sender)
    }
}

/// Marks a request to a member that this one lists as unstarted.
pub(crate) fn add_header(shared: &Shared, addressee: u64, request: &mut HeaderMap) {
    if shared.inbox().lists_as_unstarted(addressee) {
        request.insert(UNSTARTED, headers::id_value(addressee));
    }
}

/// Records the URLs of a request's sender if that is a known peer, and admits the peer if it lists
/// this member as unstarted.
pub(crate) fn note_request(shared: &Shared, request: &HeaderMap) {
    if shared.screening.is_on.load(Ordering::Acquire)
        && let Some((id, urls)) = headers::sender(request)
        && shared.member(id).is_some()
    {
        shared.screening.advertised.lock().insert(id, urls);
        if request.get(UNSTARTED) == Some(&headers::id_value(shared.identity.member)) {
            shared.screening.admitted.lock().insert(id);
        }
    }
}

pub(crate) async fn run(shared: &Shared, has_leader: impl Fn() -> bool) -> Result<(), u64> {
    let screening = &shared.screening;
    let (mut asked, mut requests) = (BTreeSet::new(), FuturesUnordered::new());
    while screening.is_on.load(Ordering::Acquire) && !has_leader() {
        let new: Vec<_> =
            shared.peers.read().all().filter(|it| asked.insert(it.id)).cloned().collect();
        for peer in new {
            requests.push(async move { (peer.id, lists_as_started(shared, &peer).await) });
        }
        tokio::select! {
            Some((peer, is_started)) = requests.next() => {
                if is_started {
                    return Err(peer);
                }
                screening.admitted.lock().insert(peer);
            }
            () = sleep(POLL_INTERVAL) => {}
        }
    }
    screening.is_on.store(false, Ordering::Release);
    Ok(())
}

/// Asks until the peer answers.
async fn lists_as_started(shared: &Shared, peer: &Peer) -> bool {
    let (settings, own) = (&shared.settings, shared.identity.member);
    let expected = Ids { cluster: shared.identity.cluster, member: peer.id }.into();
    let mut warning = Reminder::first_at(Instant::now() + settings.request_timeout());
    loop {
        let mut urls =
            shared.screening.advertised.lock().get(&peer.id).cloned().unwrap_or_default();
        urls.extend(peer.urls.to_strings());
        urls.dedup();
        let client = MemberClient::new(&settings.dialer, &urls, expected);
        match client.ask(settings.dial_timeout, Client::members).await {
            Ok(list) => return list.members.iter().any(|it| it.id == own && it.is_published()),
            Err(error) if warning.is_due() => tracing::warn!(
                remote_peer_id = %format!("{:x}", peer.id),
                %error,
                "this member has no log yet, and ignores a peer until it gets the peer's member list"
            ),
            Err(_) => {}
        }
        sleep(RETRY_PAUSE).await;
    }
}
