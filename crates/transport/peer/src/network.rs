//! [`Network`]: the transport's handle, which sends messages and adds and removes peers.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use retcd_api::raftpb::Message;
use retcd_config::logging;
use retcd_net::{Dialer, Url};
use retcd_ports::connection_limit::ConnectionLimit;
use retcd_ports::listeners::TlsMode;
use retcd_state_machine::history::HistoryRecord;
use retcd_state_machine::watch::Topic;
use retcd_telemetry::metrics::Metrics;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::callbacks::Callbacks;
use super::credentials::{self, Credential};
use super::foreign_calls::ForeignCalls;
use super::outbox::{MessageKind, Waiting};
use super::screening::{self, Screening};
use super::shared::{Settings, Shared};
use super::urls::parse_urls;
use super::wire::headers::Identity;
use super::{Ids, MemberClient, read_notices, server, tasks};

/// The transport. Cheap to clone; any thread may use it.
///
/// It is created before the node, which owns a clone: peers may be added at once, but nothing is sent before
/// [`Network::start`].
#[derive(Clone)]
pub struct Network {
    shared: Arc<Shared>,
}

impl Network {
    pub fn new(settings: Settings, metrics: Arc<Metrics>) -> Self {
        let identity = Identity::new(settings.member_id, settings.cluster_id, &settings.peer_urls);
        let shared = Shared {
            identity,
            settings,
            metrics,
            peers: RwLock::default(),
            has_work: Notify::new(),
            foreign_calls: ForeignCalls::default(),
            screening: Screening::default(),
            history_changed: Notify::new(),
            runtime: OnceLock::new(),
            callbacks: RwLock::default(),
            fetch: Mutex::default(),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        };
        // As in etcd, the member itself is one of the known peers.
        shared.set_known(shared.identity.member, true);
        Self { shared: Arc::new(shared) }
    }

    /// Starts the transport's background tasks on the caller's runtime.
    ///
    /// # Panics
    /// When called twice or outside of a tokio runtime.
    pub fn start(&self, callbacks: Callbacks) {
        *self.shared.callbacks.write() = Some(Arc::new(callbacks));
        // Under the lock, so that a peer is started here or by `add_peer`, never by both.
        let peers = self.shared.peers.write();
        assert!(
            self.shared.runtime.set(Handle::current()).is_ok(),
            "the transport was started before"
        );
        for peer in peers.members.values() {
            tasks::start_member(&self.shared, peer);
        }
        drop(peers);
        self.shared.spawn(&self.shared.stop, notify_senders(self.shared.clone()));
    }

    /// Sends messages to their recipients. A message is dropped if its recipient is unknown or its queue is full.
    ///
    /// Messages for open streams are written directly to their sockets, as far as possible. Never blocks and never calls back,
    /// so the caller may hold any lock.
    pub fn send(&self, mut messages: Vec<Message>) {
        if messages.is_empty() {
            return;
        }
        let channel = |message: &Message| (message.to, MessageKind::of(message));
        // A stable sort groups the messages by stream, so that each stream gets one write.
        messages.sort_by_key(channel);
        let peers = self.shared.peers.read();
        let mut has_work = false;
        for messages in messages.chunk_by_mut(|one, next| channel(one) == channel(next)) {
            let (to, kind) = channel(&messages[0]);
            match peers.get(to) {
                Some(peer) => has_work |= peer.outbox.send(kind, messages),
                None if to == 0 => {}
                None => tracing::debug!(
                    kind = messages[0].r#type().as_str_name(),
                    unknown_target_peer_id = %format!("{to:x}"),
                    "ignored message send request; unknown remote peer target"
                ),
            }
        }
        drop(peers);
        if has_work {
            self.shared.has_work.notify_one();
        }
    }

    /// Starts the streams and tasks for a new member. Does nothing for a known one.
    pub fn add_peer(&self, id: u64, urls: &[String]) {
        let shared = &self.shared;
        let mut peers = shared.peers.write();
        if id == shared.identity.member || peers.members.contains_key(&id) {
            return;
        }
        if shared.is_own_address(urls) {
            peers.predecessors.insert(id);
            return;
        }
        let Some(peer) = shared.new_peer(id, urls) else { return };
        if let Some(remote) = peers.remotes.remove(&id) {
            remote.end();
        }
        if shared.runtime.get().is_some() {
            tasks::start_member(shared, &peer);
        }
        peers.members.insert(id, peer);
        drop(peers);
        shared.set_known(id, true);
        tracing::info!(
            local_member_id = %format!("{:x}", shared.identity.member),
            remote_peer_id = %format!("{id:x}"),
            remote_peer_urls = %logging::strings(urls),
            "added remote peer"
        );
    }

    /// Ends the streams and tasks for a removed member.
    pub fn remove_peer(&self, id: u64) {
        let mut peers = self.shared.peers.write();
        let removed = [peers.members.remove(&id), peers.remotes.remove(&id)];
        drop(peers);
        let [member, _] = &removed;
        let was_member = member.is_some();
        removed.into_iter().flatten().for_each(|peer| peer.end());
        if was_member {
            self.shared.set_known(id, false);
            tracing::info!(
                local_member_id = %format!("{:x}", self.shared.identity.member),
                removed_remote_peer_id = %format!("{id:x}"),
                "removed remote peer"
            );
        }
    }

    /// Sets the URLs of a known member; open streams stay open.
    pub fn update_peer(&self, id: u64, urls: &[String]) {
        let Some(peer) = self.shared.member(id) else { return };
        let parsed = parse_urls(id, urls);
        if parsed.is_empty() {
            return;
        }
        peer.urls.update(parsed);
        tracing::info!(
            local_member_id = %format!("{:x}", self.shared.identity.member),
            updated_remote_peer_id = %format!("{id:x}"),
            updated_remote_peer_urls = %logging::strings(urls),
            "updated remote peer"
        );
    }

    /// Notifies the members that watch `topic` that a read has returned `revision`. Never blocks.
    pub fn announce_read(&self, topic: Topic, revision: i64) {
        if self.shared.runtime.get().is_some() {
            for peer in self.shared.peers.read().members.values() {
                read_notices::announce(&self.shared, peer, topic, revision);
            }
        }
    }

    /// Compares this member's history again with those of the connected peers.
    pub fn note_history_change(&self) {
        self.shared.history_changed.notify_waiters();
    }

    /// Completes at the next [`note_history_change`](Self::note_history_change).
    pub fn history_changed(&self) -> impl Future<Output = ()> {
        self.shared.history_changed.notified()
    }

    /// The members that refuse this one for its history, with their own records.
    pub fn foreign_peers(&self) -> Vec<(u64, HistoryRecord)> {
        let peers = self.shared.peers.read();
        let mut responders = BTreeSet::new();
        // A stale name may lead to another member, which must not count twice.
        let foreign = peers.members.values().filter_map(|peer| {
            let (responder, record) = peer.foreign_history.lock().clone()?;
            responders.insert(responder).then_some((peer.id, record))
        });
        foreign.collect()
    }

    /// Drops each peer's messages until [`screen_peers`](Self::screen_peers) has admitted it. To be
    /// called before the start.
    pub fn begin_screening(&self) {
        self.shared.screening.begin();
    }

    /// Admits the peers that list this member as unstarted, and all peers once `has_leader` holds.
    /// Returns at once if no screening has begun.
    ///
    /// # Errors
    /// The ID of a peer that lists this member as started.
    pub async fn screen_peers(&self, has_leader: impl Fn() -> bool) -> Result<(), u64> {
        screening::run(&self.shared, has_leader).await
    }

    /// The number and size of queued messages, summed over all peers.
    pub fn waiting(&self) -> Waiting {
        let mut waiting = Waiting::default();
        for peer in self.shared.peers.read().all() {
            waiting += peer.outbox.waiting();
        }
        waiting
    }

    /// Since when member `id` has been connected; `None` if it is disconnected or unknown.
    pub fn active_since(&self, id: u64) -> Option<Instant> {
        self.shared.member(id)?.status.active_since()
    }

    /// The last measured round trip to a member that is connected.
    pub fn round_trip(&self, id: u64) -> Option<Duration> {
        self.shared.member(id)?.status.round_trip()
    }

    /// What the clock of a connected member shows now, to within a second.
    pub fn clock(&self, id: u64) -> Option<std::time::SystemTime> {
        self.shared.member(id)?.status.clock()
    }

    /// The last measured round trips to the other members.
    pub fn round_trips(&self) -> Vec<(u64, Duration)> {
        let peers = self.shared.peers.read();
        let measured = peers.members.values();
        measured.filter_map(|peer| Some((peer.id, peer.status.round_trip()?))).collect()
    }

    /// The members to whose peer URLs this member has an open stream.
    pub fn streaming_peers(&self) -> Vec<u64> {
        let peers = self.shared.peers.read();
        peers.members.values().filter(|it| it.status.streams() > 0).map(|it| it.id).collect()
    }

    /// The cluster IDs and peer URLs of the members of other clusters that have recently called.
    pub fn foreign_callers(&self) -> Vec<(u64, String)> {
        self.shared.foreign_calls.recent()
    }

    /// How many other members have been connected for at least `lasting`.
    pub fn connected_count(&self, lasting: Duration) -> usize {
        let peers = self.shared.peers.read();
        let since = peers.members.values().filter_map(|peer| peer.status.active_since());
        since.filter(|since| since.elapsed() >= lasting).count()
    }

    /// The candidate that has been connected the longest.
    pub fn longest_connected(&self, candidates: &[u64]) -> Option<u64> {
        let since = candidates.iter().filter_map(|id| Some((self.active_since(*id)?, *id)));
        since.min().map(|(_, id)| id)
    }

    /// Whether both outgoing streams to member `id` are open.
    #[cfg(test)]
    pub fn has_streams_to(&self, id: u64) -> bool {
        use super::wire::stream_kind::StreamKind;
        let peer = self.shared.member(id);
        peer.is_some_and(|peer| StreamKind::BOTH.iter().all(|kind| peer.outbox.has_stream(*kind)))
    }

    /// Accepts connections of other members until the transport stops. To be called after the start.
    pub async fn serve(
        &self,
        listener: retcd_net::listener::Listener,
        tls_mode: TlsMode,
        limit: ConnectionLimit,
    ) {
        server::accept(self.shared.clone(), listener, tls_mode, limit).await;
    }

    /// A client for the member `id` of this cluster. It begins with the URL that Raft's messages
    /// use, which is the most likely to work.
    pub fn client(&self, id: u64, urls: &[String]) -> MemberClient {
        let ids = Ids { cluster: self.shared.identity.cluster, member: id };
        let mut client = MemberClient::new(self.dialer(), urls, ids.into());
        if let Some(peer) = self.shared.member(id) {
            client.attach(&peer);
        }
        client
    }

    /// The credential for retcd's own routes at a member's peer URL.
    pub fn credential(&self, url: &Url) -> Credential {
        credentials::for_url(&self.shared, url)
    }

    /// The dialer for other members.
    pub fn dialer(&self) -> &Dialer {
        &self.shared.settings.dialer
    }

    /// Ends all connections and tasks, and waits for them.
    pub async fn stop(&self) {
        self.shared.stop.cancel();
        for peer in self.shared.peers.read().all() {
            peer.outbox.close();
        }
        self.shared.tasks.close();
        self.shared.tasks.wait().await;
    }

    /// Drops the callbacks, which may own this transport, to break the reference cycle. Call this after the runtime on which
    /// [`start`](Self::start) ran has shut down.
    pub fn release(&self) {
        let callbacks = self.shared.callbacks.write().take();
        drop(callbacks);
    }

    #[cfg(test)]
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }
}

/// Wakes the pipeline workers and snapshot senders that have work, and reports lost messages to Raft.
async fn notify_senders(shared: Arc<Shared>) {
    loop {
        shared.has_work.notified().await;
        let mut lossy = Vec::new();
        for peer in shared.peers.read().all() {
            let losses = peer.outbox.notify();
            if losses.overflowed > 0 {
                peer.metrics.send_failures.add(losses.overflowed);
                tracing::warn!(
                    messages = losses.overflowed,
                    local_member_id = %format!("{:x}", shared.identity.member),
                    remote_peer_id = %format!("{:x}", peer.id),
                    remote_peer_active = peer.status.is_active(),
                    "dropped internal Raft message since sending buffer is full"
                );
            }
            if losses.has_loss {
                lossy.push(peer.id);
            }
        }
        for id in lossy {
            shared.inbox().report_unreachable(id);
        }
    }
}
