//! Callbacks: the traits by which the transport hands messages, requests and databases to the member.

use std::collections::BTreeSet;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_api::raftpb::Message;
use retcd_api::retcdpb::{MemberConditions, MemberOverview, OverviewRequest};
use retcd_replica::VacancyRequest;
use retcd_replica::redundancy::Redundancy;
use retcd_state_machine::EtcdRelease;
use retcd_state_machine::cluster::{Member, Vacancy};
use retcd_state_machine::history::HistoryRecord;
use retcd_state_machine::mvcc::HashKv;
use retcd_state_machine::watch::Topic;

use super::chunks::{ChunkSender, Chunks};
use super::joining::{Denial, JoinRequest};
use super::wire::own::{Open, Opened, Row};

/// A boxed future, for async methods of trait objects.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The member's implementations of the callback traits.
#[derive(Clone)]
pub struct Callbacks {
    pub inbox: Arc<dyn Inbox>,
    pub requests: Arc<dyn PeerRequests>,
    pub snapshot_source: Arc<dyn SnapshotSource>,
    pub snapshot_receiver: Arc<dyn SnapshotReceiver>,
    /// `None` disables raw file transfers: databases are then sent only as bbolt files, as in etcd.
    pub database_files: Option<Arc<dyn DatabaseFiles>>,
}

/// Receives Raft messages and connection events. Called on the background runtime with no transport lock held; must not block.
pub trait Inbox: Send + Sync + 'static {
    /// A message for Raft, addressed to this member by a member that was not removed.
    fn step(&self, message: Message);

    /// All messages that arrived together have been stepped: Raft's output can be taken.
    fn stepped(&self) {}

    /// A peer runs an older etcd. Called before any message of its stream or request is stepped.
    /// May wait for the disk if the release has changed.
    fn report_etcd_release(&self, _release: EtcdRelease) {}

    /// Messages to member `id` were lost.
    fn report_unreachable(&self, id: u64);

    /// A snapshot was delivered to the member, or failed.
    fn report_snapshot(&self, id: u64, delivered: bool);

    /// Whether member `id` was permanently removed from the cluster.
    fn is_removed(&self, id: u64) -> bool;

    /// The member's process has exited, most likely: its streams broke and its port refuses connections. Called once per loss.
    fn peer_died(&self, id: u64);

    /// A peer reports that this member was removed from the cluster. May be called more than once.
    fn local_removed(&self);

    /// Which history this member's state belongs to.
    fn history(&self) -> HistoryRecord;

    /// A peer has refused this member for its history; see
    /// [`foreign_peers`](crate::Network::foreign_peers).
    fn history_refused(&self);

    /// A member with this cluster's ID has requested a stream, but is not listed or has another
    /// history. etcd members and older releases send no `history`.
    fn stranger_called(&self, _id: u64, _urls: &[String], _history: Option<&HistoryRecord>) {}

    /// Whether this member has applied all that it knows to be committed, and lists member `id` as
    /// never started.
    fn lists_as_unstarted(&self, _id: u64) -> bool {
        false
    }

    /// The cluster at the peer URL `by` has replaced this member's cluster.
    fn local_fenced(&self, by: &str);
}

/// Handlers for non-Raft requests from other members.
pub trait PeerRequests: Send + Sync + 'static {
    /// This member's view of the membership, by ascending ID.
    fn members(&self) -> Vec<Member>;

    fn versions(&self) -> Versions;

    /// Whether authentication is on, or about to be enabled by `--auth-file`.
    fn requires_authentication(&self) -> bool;

    /// Writes to the audit log that `address` has asked for the database on behalf of `member`.
    fn audit_database_open(&self, member: u64, address: &str, error: Option<&RpcError>);

    /// Handles read notices: the topics and revisions of reads that a peer has served. Returns the topics that this member watches.
    fn note_reads(&self, reads: &[(Topic, i64)]) -> BTreeSet<Topic>;

    /// Makes a learner a voter, if the caller may do that. Returns the members afterwards.
    fn promote(&self, id: u64, caller: PeerCaller) -> BoxFuture<Result<Vec<Member>, RpcError>>;

    /// Whether a host may join.
    ///
    /// # Errors
    /// The reason for the denial.
    fn admit(&self, application: &JoinRequest, address: &str) -> Result<(), Denial>;

    /// Decides which member a joining member replaces, if this member leads.
    fn place(&self, request: VacancyRequest) -> Vacancy;

    /// The state of the voters, if this member leads and can tell.
    fn redundancy(&self) -> Option<Redundancy>;

    /// Renews leases for a retcd member. Returns the time to live of each in seconds; 0 if it cannot be renewed now.
    fn renew_leases(&self, ids: Vec<i64>, follower: Follower) -> BoxFuture<Vec<i64>>;

    /// Renews a lease for an etcd member, or one without a credential. Returns its time to live in
    /// seconds.
    fn renew_lease(&self, id: i64) -> BoxFuture<Result<i64, LeaseError>>;

    /// The remaining time of a lease, and its keys if `keys`. The answer's header is not used.
    fn lease_time_to_live(
        &self,
        id: i64,
        keys: bool,
    ) -> BoxFuture<Result<pb::LeaseTimeToLiveResponse, LeaseError>>;

    /// The hash of the key-value store at a revision; 0 means the current revision.
    fn hash_kv(&self, request: crate::requests::HashRequest)
    -> BoxFuture<Result<HashKv, RpcError>>;

    /// Whether this member has applied every entry itself since all voters had the same data.
    fn has_independent_data(&self) -> bool;

    /// This member's state, for `GET /retcd/state`.
    fn state(&self) -> BoxFuture<MemberConditions>;

    /// This member's part of an overview, for `POST /retcd/overview`.
    fn overview(&self, request: OverviewRequest) -> BoxFuture<Result<MemberOverview, RpcError>>;

    /// Whether a downgrade is enabled, by a linearizable read.
    fn downgrade_enabled(&self) -> BoxFuture<Result<bool, RpcError>>;
}

/// The sender of a forwarded request.
pub struct PeerCaller {
    /// The auth token of its client.
    pub token: Option<String>,
    pub address: String,
    /// Whether it has presented a valid peer credential.
    pub is_member: bool,
}

/// A member that has sent a request to its leader, and its term at that time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Follower {
    pub id: u64,
    pub term: u64,
}

/// The cluster and storage versions; `None` while undecided.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Versions {
    /// Reported in place of this member's release, so that no leader raises the cluster version.
    pub held: Option<String>,
    pub cluster: Option<String>,
    pub storage: Option<String>,
}

/// Why a leader refuses a request about a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LeaseError {
    #[error("lease not found")]
    NotFound,
    #[error("{}", RpcError::NotPrimaryLessor)]
    NotPrimary,
    #[error("waiting for node to catch up its applied index has timed out")]
    ApplyTimeout,
}

/// How a database is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// etcd's database file, which every member accepts.
    Bbolt,
    /// A record stream, in which values stay compressed.
    Records,
}

/// Opens the database that is sent with a snapshot message.
pub trait SnapshotSource: Send + Sync + 'static {
    /// Opens the database for Raft's snapshot `message`. The message in the result is sent in its place.
    fn open(&self, message: Message, encoding: Encoding)
    -> BoxFuture<io::Result<OutgoingSnapshot>>;
}

/// A database to send to another member.
pub struct OutgoingSnapshot {
    /// The snapshot message, whose index, term and membership match the database exactly.
    pub message: Message,
    /// The length of the file.
    pub bytes: u64,
    /// Ends with an error when the database cannot be read; the peer discards everything then.
    pub chunks: Chunks,
}

/// Saves a database that another member sends.
pub trait SnapshotReceiver: Send + Sync + 'static {
    /// Makes the database durable. Afterwards the message is given to Raft by [`Inbox::step`](Inbox::step).
    ///
    /// # Errors
    /// A disk error, or an error from `chunks`. Nothing is saved in either case.
    fn receive(&self, snapshot: IncomingSnapshot) -> BoxFuture<io::Result<()>>;
}

/// A database that another member sends.
pub struct IncomingSnapshot {
    pub message: Message,
    /// The length of the file, if the sender has announced it.
    pub bytes: Option<u64>,
    pub chunks: Chunks,
}

/// Transfers of raw database files: the operations of the leader, the source and the receiver.
pub trait DatabaseFiles: Send + Sync + 'static {
    /// Starts a transfer in which a member fetches a database for this leader's snapshot `message`.
    fn lead(&self, message: &Message) -> Box<dyn Leadership>;

    /// Pins this member's database file for reading. Reuses the file already pinned for the same receiver if it is still usable.
    fn open(&self, open: Open) -> BoxFuture<io::Result<Opened>>;

    fn read(&self, id: u64, offset: u64, len: usize) -> BoxFuture<io::Result<Bytes>>;

    fn close(&self, id: u64);

    /// The newest file format that this member supports.
    fn format_max(&self) -> u32;

    /// The ID of the key with which a received file must be encrypted; 0 for none.
    fn key_id(&self) -> u32;

    /// False for an arbiter, which gets [rows](Row) instead of a file.
    fn holds_keys(&self) -> bool;

    /// Creates a durable database from `rows`, for the snapshot at `index`.
    fn save_rows(&self, rows: Vec<Row>, index: u64) -> BoxFuture<io::Result<()>>;

    /// Starts or resumes the download of a file of size `bytes`, for the snapshot at `index`.
    fn download(&self, id: u64, bytes: u64, index: u64) -> BoxFuture<io::Result<Download>>;
}

/// The leader's handle for a transfer. Until it is dropped, the leader's log retains the entries that the receiver needs next.
pub trait Leadership: Send + Sync {
    /// A unique ID of this transfer.
    fn id(&self) -> u64;

    /// The followers that are caught up and store keys, by descending match index.
    fn followers(&self) -> Vec<u64>;

    /// Whether this member still leads in the term of the snapshot message.
    fn is_held(&self) -> bool;

    /// Whether Raft has the receiver's acknowledgement of the snapshot's index.
    fn is_acknowledged(&self) -> bool;
}

/// A file that is being saved.
pub struct Download {
    /// The number of bytes that are already saved.
    pub offset: u64,
    /// Accepts the remaining bytes. If it is dropped early, the partial file is kept so that the next download can resume.
    pub sender: ChunkSender,
    /// Resolves when the file is verified and durable. Fails with [`io::ErrorKind::InvalidData`] if the file is corrupt.
    pub saved: BoxFuture<io::Result<()>>,
}
