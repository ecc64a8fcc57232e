//! The state that the transport's tasks share: settings, peers with their queues, and the member's callbacks.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use retcd_api::raftpb::{Message, MessageType};
use retcd_net::Dialer;
use retcd_state_machine::history::HistoryRecord;
use retcd_telemetry::metrics::Metrics;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::callbacks::{Callbacks, Inbox};
use super::connection_pool::ConnectionPool;
use super::credentials::Exchange;
use super::database_fetch::Fetch;
use super::foreign_calls::ForeignCalls;
use super::metrics::{PeerMetrics, StatusMetrics};
use super::outbox::Outbox;
use super::read_notices::ReadNotices;
use super::screening::Screening;
use super::status::Status;
use super::urls::{UrlPicker, parse_urls};
use super::wire::headers::Identity;
use super::wire::stream_kind::StreamKind;

/// Why a Raft message is not accepted, in etcd's words.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    /// The original sender, with this ID, was removed. Another member may have forwarded the message.
    #[error("cannot process message from removed member")]
    Removed(u64),
    #[error("cannot process message to mismatch member")]
    Mismatch,
    #[error("cannot process snapshot message without its database")]
    NoDatabase,
}

/// The transport's part of the configuration.
#[derive(Debug, Clone)]
pub struct Settings {
    pub member_id: u64,
    pub cluster_id: u64,
    /// This member's advertised peer URLs.
    pub peer_urls: Vec<String>,
    pub dialer: Dialer,
    /// Timeout for connecting to a peer. etcd uses one second plus the election timeout.
    pub dial_timeout: Duration,
    /// How long a peer's stream or response may be silent: at least three link heartbeat intervals.
    pub read_timeout: Duration,
    /// How long a socket may accept no data.
    pub write_timeout: Duration,
}

impl Settings {
    /// Timeout for a request that may need a new connection and disk IO on the peer.
    pub(crate) fn request_timeout(&self) -> Duration {
        self.dial_timeout + self.read_timeout
    }
}

/// The transport's state.
pub(crate) struct Shared {
    pub identity: Identity,
    pub settings: Settings,
    pub metrics: Arc<Metrics>,
    pub(super) peers: RwLock<Peers>,
    /// Wakes [`notify_senders`](super::network::notify_senders).
    pub(super) has_work: Notify,
    pub(super) history_changed: Notify,
    pub(super) foreign_calls: ForeignCalls,
    pub(super) screening: Screening,
    /// Set by [`Network::start`](super::Network::start).
    pub(super) runtime: OnceLock<Handle>,
    /// `Some` from [`Network::start`](super::Network::start) until [`Network::release`](super::Network::release).
    pub(super) callbacks: RwLock<Option<Arc<Callbacks>>>,
    pub(super) fetch: Mutex<Option<Fetch>>,
    pub(super) stop: CancellationToken,
    pub(super) tasks: TaskTracker,
}

#[derive(Default)]
pub(super) struct Peers {
    pub(super) members: BTreeMap<u64, Arc<Peer>>,
    /// Senders that are not known as members. Messages to them use only the pipeline.
    pub(super) remotes: BTreeMap<u64, Arc<Peer>>,
    /// Former members with this member's address. Messages addressed to them arrive here until they are removed.
    pub(super) predecessors: BTreeSet<u64>,
}

impl Peers {
    pub(super) fn get(&self, id: u64) -> Option<&Arc<Peer>> {
        self.members.get(&id).or_else(|| self.remotes.get(&id))
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Peer>> {
        self.members.values().chain(self.remotes.values())
    }
}

/// Another member.
pub(crate) struct Peer {
    pub id: u64,
    pub urls: UrlPicker,
    pub outbox: Outbox,
    pub status: Status,
    pub metrics: PeerMetrics,
    pub credentials: Exchange,
    pub read_notices: Mutex<ReadNotices>,
    pub pool: Arc<ConnectionPool>,
    /// If the last stream request was refused for this member's history: the ID and the record of
    /// the member that has answered.
    pub foreign_history: Mutex<Option<(u64, HistoryRecord)>>,
    pub(super) stop: CancellationToken,
}

impl Shared {
    fn runtime(&self) -> &Handle {
        self.runtime.get().expect("tasks exist only after the start")
    }

    pub(crate) fn callbacks(&self) -> Arc<Callbacks> {
        self.callbacks.read().clone().expect("tasks exist only between start and release")
    }

    pub(crate) fn inbox(&self) -> Arc<dyn Inbox> {
        let callbacks = self.callbacks.read();
        callbacks.as_ref().expect("tasks exist only between start and release").inbox.clone()
    }

    /// Triggered when the transport stops.
    pub(crate) fn stopped(&self) -> &CancellationToken {
        &self.stop
    }

    pub(crate) fn member(&self, id: u64) -> Option<Arc<Peer>> {
        self.peers.read().members.get(&id).cloned()
    }

    /// Hands a message to Raft, unless it is a snapshot: the member could not install one without its database.
    ///
    /// A message may be from this member itself: it went to a former leader, which forwarded it.
    pub(crate) fn step(&self, message: Message) -> Result<(), Refusal> {
        if message.r#type() == MessageType::MsgSnap {
            return Err(Refusal::NoDatabase);
        }
        self.step_received(message)
    }

    /// Like [`step`](Self::step), but also accepts a snapshot message, whose database must already be saved.
    pub(crate) fn step_received(&self, message: Message) -> Result<(), Refusal> {
        self.check_received(&message)?;
        if self.screening.admits(message.from) {
            self.inbox().step(message);
        }
        Ok(())
    }

    /// Checks sender and receiver of a message.
    pub(crate) fn check_received(&self, message: &Message) -> Result<(), Refusal> {
        if self.inbox().is_removed(message.from) {
            tracing::warn!(
                local_member_id = %format!("{:x}", self.identity.member),
                removed_member_id = %format!("{:x}", message.from),
                "rejected Raft message from removed member"
            );
            return Err(Refusal::Removed(message.from));
        }
        if message.to != self.identity.member {
            if !self.is_predecessor(message.to) {
                tracing::warn!(
                    local_member_id = %format!("{:x}", self.identity.member),
                    mismatch_member_id = %format!("{:x}", message.to),
                    "rejected Raft message to mismatch member"
                );
            }
            return Err(Refusal::Mismatch);
        }
        Ok(())
    }

    /// Schedules a report to Raft that messages to a peer were lost.
    pub(crate) fn note_loss(&self, peer: &Peer) {
        peer.outbox.note_loss();
        self.has_work.notify_one();
    }

    /// Whether `urls` are this member's URLs, ignoring letter case.
    pub(super) fn is_own_address(&self, urls: &[String]) -> bool {
        let own = &self.settings.peer_urls;
        let is_own = |url: &String| own.iter().any(|own| own.eq_ignore_ascii_case(url));
        !urls.is_empty() && urls.iter().all(is_own)
    }

    pub(super) fn is_predecessor(&self, id: u64) -> bool {
        self.peers.read().predecessors.contains(&id)
    }

    pub(super) fn new_peer(&self, id: u64, urls: &[String]) -> Option<Arc<Peer>> {
        let urls = parse_urls(id, urls);
        if urls.is_empty() {
            tracing::error!(remote_peer_id = %format!("{id:x}"), "a peer has no usable URL");
            return None;
        }
        let status = StatusMetrics::new(&self.metrics, self.identity.member, id);
        Some(Arc::new(Peer {
            id,
            urls: UrlPicker::new(urls),
            outbox: Outbox::new(),
            status: Status::new(id, Arc::new(status)),
            metrics: PeerMetrics::new(&self.metrics, id),
            credentials: Exchange::new(),
            read_notices: Mutex::default(),
            pool: Arc::default(),
            foreign_history: Mutex::default(),
            stop: self.stop.child_token(),
        }))
    }

    /// Runs a task on the background runtime until it ends or `stop` is triggered.
    pub(crate) fn spawn(
        &self,
        stop: &CancellationToken,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let stop = stop.clone();
        let task = async move { stop.run_until_cancelled_owned(task).await.unwrap_or_default() };
        self.tasks.spawn_on(task, self.runtime());
    }

    /// Like [`spawn`](Self::spawn), for a task that is woken for each message. A second task aborts it on `stop`, which avoids
    /// polling the token on every wake-up. `task` must never return.
    pub(crate) fn spawn_endless(
        &self,
        stop: &CancellationToken,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let runtime = self.runtime();
        let task = self.tasks.spawn_on(task, runtime).abort_handle();
        let stop = stop.clone();
        let end = async move {
            stop.cancelled().await;
            task.abort();
        };
        self.tasks.spawn_on(end, runtime);
    }

    pub(super) fn set_known(&self, id: u64, is_known: bool) {
        let labels = [&*format!("{:x}", self.identity.member), &*format!("{id:x}")];
        self.metrics.network_known_peers.with(labels).set_bool(is_known);
    }
}

impl Peer {
    /// Whether the peer reads a stream of this member, so that messages to it need no POST.
    pub(crate) fn has_stream_to(&self) -> bool {
        self.outbox.has_stream(StreamKind::Message)
    }

    /// A message from the peer has arrived by POST.
    pub(crate) fn note_post(&self) {
        self.status.note_post();
        if self.has_stream_to() {
            self.status.activate();
        }
    }

    /// A POST to the peer has failed. It may have gone to an address that the peer has left since.
    pub(crate) fn note_send_failure(&self, source: &str, action: &str, error: &dyn Display) {
        if !self.has_stream_to() {
            self.status.deactivate(source, action, error);
        }
    }

    /// A stream from the peer has broken or cannot be opened. If only the peer's name is outdated,
    /// the peer reads this member's streams and has sent a POST within `recent`.
    pub(crate) fn note_receive_failure(
        &self,
        kind: StreamKind,
        action: &str,
        error: &dyn Display,
        recent: Duration,
    ) {
        if !(self.has_stream_to() && self.status.has_posted_within(recent)) {
            self.status.deactivate(kind.name(), action, error);
        }
    }

    pub(super) fn end(&self) {
        self.stop.cancel();
        self.outbox.close();
        tracing::info!(remote_peer_id = %format!("{:x}", self.id), "stopped remote peer");
    }
}
