//! The callbacks of a test member: they record their calls and give fixed answers.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_api::raftpb::{Message, MessageType};
use retcd_api::retcdpb::{MemberConditions, MemberOverview, OverviewRequest};
use retcd_state_machine::cluster::{Member as ClusterMember, Vacancy};
use retcd_state_machine::history::HistoryRecord;
use retcd_state_machine::mvcc::HashKv;
use retcd_state_machine::watch::Topic;
use tokio::sync::Notify;

use super::member::DEADLINE;
use crate::joining::{Denial, JoinRequest};
use crate::{
    BoxFuture, Callbacks, Follower, Inbox, IncomingSnapshot, LeaseError, Network, OutgoingSnapshot,
    PeerRequests, SnapshotReceiver, SnapshotSource, Versions, chunks,
};

/// Answers a message at once, as Raft might.
pub(super) type Reply = Box<dyn Fn(&Message) -> Vec<Message> + Send + Sync>;

/// The recorded calls, and the answers.
#[derive(Default)]
pub(super) struct Recorder {
    state: Mutex<State>,
    changed: Notify,
    pub(super) reply: OnceLock<(Network, Reply)>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) messages: Vec<Message>,
    /// Batches that were stepped.
    pub(super) batches: usize,
    pub(super) unreachable: Vec<u64>,
    pub(super) snapshot_reports: Vec<(u64, bool)>,
    pub(super) died: Vec<u64>,
    pub(super) local_removals: usize,
    pub(super) removed: BTreeSet<u64>,
    pub(super) received_database: Vec<u8>,
    /// What the snapshot source sends: pieces, then perhaps an error.
    pub(super) database: Vec<Bytes>,
    pub(super) breaks_database: bool,
    pub(super) refuses_database: bool,
}

impl Recorder {
    pub(super) fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.state.lock());
        self.changed.notify_waiters();
        result
    }

    pub(super) fn callbacks(self: &Arc<Self>) -> Callbacks {
        Callbacks {
            inbox: self.clone(),
            requests: self.clone(),
            snapshot_source: self.clone(),
            snapshot_receiver: Arc::new(Receiver(self.clone())),
            database_files: None,
        }
    }

    /// Waits until `condition` gives something.
    pub(super) async fn until<T>(&self, what: &str, condition: impl Fn(&State) -> Option<T>) -> T {
        let wait = async {
            loop {
                let changed = self.changed.notified();
                tokio::pin!(changed);
                changed.as_mut().enable();
                if let Some(result) = condition(&self.state.lock()) {
                    return result;
                }
                changed.await;
            }
        };
        let result = tokio::time::timeout(DEADLINE, wait).await;
        result.unwrap_or_else(|_| panic!("waited in vain: {what}"))
    }

    /// Waits for a message of this type and index, and returns it.
    pub(super) async fn message(&self, kind: MessageType, index: u64) -> Message {
        let wanted = |message: &&Message| message.r#type() == kind && message.index == index;
        self.until(&format!("{kind:?} at {index}"), |state| {
            state.messages.iter().find(wanted).cloned()
        })
        .await
    }
}

impl Inbox for Recorder {
    fn step(&self, message: Message) {
        if let Some((network, reply)) = self.reply.get() {
            network.send(reply(&message));
        }
        self.with(|state| state.messages.push(message));
    }

    fn stepped(&self) {
        self.with(|state| state.batches += 1);
    }

    fn report_unreachable(&self, id: u64) {
        self.with(|state| state.unreachable.push(id));
    }

    fn report_snapshot(&self, id: u64, delivered: bool) {
        self.with(|state| state.snapshot_reports.push((id, delivered)));
    }

    fn is_removed(&self, id: u64) -> bool {
        self.state.lock().removed.contains(&id)
    }

    fn peer_died(&self, id: u64) {
        self.with(|state| state.died.push(id));
    }

    fn history(&self) -> HistoryRecord {
        HistoryRecord::default()
    }

    fn history_refused(&self) {}

    fn local_fenced(&self, _: &str) {}

    fn local_removed(&self) {
        self.with(|state| state.local_removals += 1);
    }
}

impl SnapshotSource for Recorder {
    fn open(
        &self,
        message: Message,
        _: crate::Encoding,
    ) -> BoxFuture<io::Result<OutgoingSnapshot>> {
        let (database, breaks) = self.with(|state| (state.database.clone(), state.breaks_database));
        let (sender, chunks) = chunks();
        let bytes = database.iter().map(|piece| piece.len() as u64).sum();
        tokio::spawn(async move {
            for piece in database {
                if sender.send(piece).await.is_err() {
                    return;
                }
            }
            if breaks {
                sender.fail(io::Error::other("the database broke")).await;
            } else {
                let _ = sender.finish().await;
            }
        });
        Box::pin(async move { Ok(OutgoingSnapshot { message, bytes, chunks }) })
    }
}

/// Collects the database; the trait wants a future of its own.
pub(super) struct Receiver(Arc<Recorder>);

impl SnapshotReceiver for Receiver {
    fn receive(&self, snapshot: IncomingSnapshot) -> BoxFuture<io::Result<()>> {
        let recorded = self.0.clone();
        Box::pin(async move {
            let IncomingSnapshot { mut chunks, .. } = snapshot;
            if recorded.with(|state| state.refuses_database) {
                return Err(io::Error::other("no space"));
            }
            let mut database = Vec::new();
            while let Some(piece) = chunks.next().await? {
                database.extend_from_slice(&piece);
            }
            recorded.with(|state| state.received_database = database);
            Ok(())
        })
    }
}

impl PeerRequests for Recorder {
    fn requires_authentication(&self) -> bool {
        false
    }

    fn audit_database_open(&self, _: u64, _: &str, _: Option<&RpcError>) {}

    fn admit(&self, _: &JoinRequest, _: &str) -> Result<(), Denial> {
        Err(Denial::NeedsToken)
    }

    fn place(&self, _: retcd_replica::VacancyRequest) -> Vacancy {
        Vacancy::Undecided
    }

    fn redundancy(&self) -> Option<retcd_replica::redundancy::Redundancy> {
        None
    }

    fn note_reads(&self, _: &[(Topic, i64)]) -> BTreeSet<Topic> {
        BTreeSet::new()
    }

    fn members(&self) -> Vec<ClusterMember> {
        vec![
            ClusterMember {
                id: 10_276_657_743_932_975_437,
                peer_urls: vec!["http://h1:2380".to_owned()],
                name: "n1".to_owned(),
                client_urls: vec!["http://h1:2379".to_owned()],
                ..ClusterMember::default()
            },
            ClusterMember {
                id: 2,
                peer_urls: vec!["http://h2:2380".to_owned()],
                is_learner: true,
                ..ClusterMember::default()
            },
        ]
    }

    fn versions(&self) -> Versions {
        Versions { held: None, cluster: Some("3.7.0".to_owned()), storage: None }
    }

    fn promote(
        &self,
        id: u64,
        crate::PeerCaller { token, .. }: crate::PeerCaller,
    ) -> BoxFuture<Result<Vec<ClusterMember>, RpcError>> {
        let members = self.members();
        Box::pin(async move {
            match id {
                1 => Err(RpcError::MemberNotFound),
                2 => Err(RpcError::MemberNotLearner),
                3 => Err(RpcError::LearnerNotReady),
                4 if token.as_deref() == Some("secret") => Ok(members),
                _ => Err(RpcError::PermissionDenied),
            }
        })
    }

    fn renew_leases(&self, ids: Vec<i64>, follower: Follower) -> BoxFuture<Vec<i64>> {
        let ttl = |id: &i64| id * 100 + (follower.id * 10 + follower.term).cast_signed();
        Box::pin(std::future::ready(ids.iter().map(ttl).collect()))
    }

    fn renew_lease(&self, id: i64) -> BoxFuture<Result<i64, LeaseError>> {
        Box::pin(async move {
            match id {
                1 => Err(LeaseError::NotFound),
                2 => Err(LeaseError::NotPrimary),
                3 => Err(LeaseError::ApplyTimeout),
                _ => Ok(id * 10),
            }
        })
    }

    fn lease_time_to_live(
        &self,
        id: i64,
        keys: bool,
    ) -> BoxFuture<Result<pb::LeaseTimeToLiveResponse, LeaseError>> {
        Box::pin(async move {
            match id {
                1 => Err(LeaseError::NotFound),
                2 => Err(LeaseError::NotPrimary),
                _ => Ok(pb::LeaseTimeToLiveResponse {
                    header: None,
                    id,
                    ttl: 7,
                    granted_ttl: 9,
                    keys: if keys { vec!["k".into()] } else { Vec::new() },
                }),
            }
        })
    }

    fn state(&self) -> BoxFuture<MemberConditions> {
        let error = "recorded".to_owned();
        let state = MemberConditions { error, ..Default::default() };
        Box::pin(async move { state })
    }

    fn overview(&self, request: OverviewRequest) -> BoxFuture<Result<MemberOverview, RpcError>> {
        let overview = MemberOverview { release: request.curves.concat(), ..Default::default() };
        Box::pin(async move { Ok(overview) })
    }

    fn has_independent_data(&self) -> bool {
        false
    }

    fn hash_kv(
        &self,
        request: crate::requests::HashRequest,
    ) -> BoxFuture<Result<HashKv, RpcError>> {
        let revision = request.revision;
        Box::pin(async move {
            match revision {
                1 => Err(RpcError::Compacted),
                _ => Ok(HashKv {
                    hash: 123,
                    compact_revision: -1,
                    hash_revision: revision,
                    current_revision: 9,
                    has_keys: true,
                }),
            }
        })
    }

    fn downgrade_enabled(&self) -> BoxFuture<Result<bool, RpcError>> {
        Box::pin(async { Ok(false) })
    }
}
