//! Callbacks: the traits by which the transport hands messages, requests and databases to the member.

use std::collections::BTreeSet;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb as pb;
use retcd_api::raftpb::Message;
use retcd_api::retcdpb::MemberState;
use retcd_replica::VacancyRequest;
use retcd_replica::redundancy::Redundancy;
use retcd_state_machine::cluster::{Member, Vacancy};
use retcd_state_machine::mvcc::HashKv;
use retcd_state_machine::watch::Topic;

use super::chunks::{ChunkSender, Chunks};
use super::joining::{Application, Denial};
use super::wire::own::{Open, Opened, Row};

/// The future of a method in a trait that is used as an object.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The member's implementations.
#[derive(Clone)]
pub struct Callbacks {
    pub inbox: Arc<dyn Inbox>,
    pub requests: Arc<dyn PeerRequests>,
    pub snapshot_source: Arc<dyn SnapshotSource>,
    pub snapshot_receiver: Arc<dyn SnapshotReceiver>,
    /// `None`: databases travel in etcd's form only.
    pub database_files: Option<Arc<dyn DatabaseFiles>>,
}

/// Raft messages and connection events. Called on the background runtime, with none of the transport's locks held; a
/// call must not wait.
pub trait Inbox: Send + Sync + 'static {
    /// A message for Raft, addressed to this member by a member that was not removed.
    fn step(&self, message: Message);

    /// All messages that arrived together have been stepped: Raft's output can be taken.
    fn stepped(&self) {}

    /// Messages to this member were lost.
    fn report_unreachable(&self, id: u64);

    /// A snapshot was delivered to the member, or failed.
    fn report_snapshot(&self, id: u64, delivered: bool);

    /// Whether the member was removed from the cluster, for good.
    fn is_removed(&self, id: u64) -> bool;

    /// The member's process has exited, most likely: its streams broke and its port refuses connections. Called once per loss.
    fn peer_died(&self, id: u64);

    /// Another member answers that this one was removed from the cluster. May be called more than once.
    fn local_removed(&self);
}

/// Requests of other members that are not Raft's.
pub trait PeerRequests: Send + Sync + 'static {
    /// The members as this one knows them, ascending by id.
    fn members(&self) -> Vec<Member>;

    fn versions(&self) -> Versions;

    /// Takes reads that another member has answered, with their revisions. Returns the topics that this one wants to know of.
    fn note_reads(&self, reads: &[(Topic, i64)]) -> BTreeSet<Topic>;

    /// Makes a learner a voter, for a caller with this auth token. Returns the members afterwards.
    fn promote(&self, id: u64, token: Option<String>) -> BoxFuture<Result<Vec<Member>, RpcError>>;

    /// Whether a host may join.
    ///
    /// # Errors
    /// The reason for the denial.
    fn admit(&self, application: &Application) -> Result<(), Denial>;

    /// Decides which member a joining member replaces, if this member leads.
    fn place(&self, request: VacancyRequest) -> Vacancy;

    /// The state of the voters, if this member leads and can tell.
    fn redundancy(&self) -> Option<Redundancy>;

    /// Renews leases for a retcd member. Returns the time to live of each in seconds; 0 if it cannot be renewed now.
    fn renew_leases(&self, ids: Vec<i64>, follower: Follower) -> BoxFuture<Vec<i64>>;

    /// Renews a lease for an etcd member or an older release. Returns its time to live in seconds.
    fn renew_lease(
        &self,
        id: i64,
        follower: Option<Follower>,
    ) -> BoxFuture<Result<i64, LeaseError>>;

    /// The remaining time of a lease, and its keys if `keys`. The answer's header is not used.
    fn lease_time_to_live(
        &self,
        id: i64,
        keys: bool,
    ) -> BoxFuture<Result<pb::LeaseTimeToLiveResponse, LeaseError>>;

    /// The hash at a revision that was compacted or is current; 0 for the current one.
    fn hash_kv(&self, revision: i64) -> BoxFuture<Result<HashKv, RpcError>>;

    /// What this member tells about itself.
    fn state(&self) -> BoxFuture<MemberState>;

    /// Whether a downgrade is enabled, by a linearizable read.
    fn downgrade_enabled(&self) -> BoxFuture<Result<bool, RpcError>>;
}

/// A member that has sent a request to its leader, and its term at that time. etcd members send no term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Follower {
    pub id: u64,
    pub term: u64,
}

/// Versions that the cluster has agreed on, if it has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Versions {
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
    /// etcd's database file, which every member takes.
    Bbolt,
    /// A record stream, in which values stay compressed.
    Records,
}

/// Opens the database that is sent with a snapshot message.
pub trait SnapshotSource: Send + Sync + 'static {
    /// Opens the database for another member. `message` is Raft's; the returned one is sent.
    fn open(&self, message: Message, encoding: Encoding)
    -> BoxFuture<io::Result<OutgoingSnapshot>>;
}

/// A database on its way to another member.
pub struct OutgoingSnapshot {
    /// With index, term and members of exactly what the database holds.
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
    /// The disk's, or the error among the chunks; nothing is saved then.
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
    fn lead(&self, message: &Message) -> Box<dyn Lead>;

    /// Pins this member's file, or returns the one that was pinned for the same receiver before, if that still fits.
    fn open(&self, open: Open) -> BoxFuture<io::Result<Opened>>;

    fn read(&self, id: u64, offset: u64, len: usize) -> BoxFuture<io::Result<Bytes>>;

    fn close(&self, id: u64);

    /// The newest file format that this member takes.
    fn format_max(&self) -> u32;

    /// The key that a file must have to be taken; 0 for none.
    fn key_id(&self) -> u32;

    /// False for an arbiter, which gets [rows](Row) instead of a file.
    fn holds_keys(&self) -> bool;

    /// Makes a database of these rows, durably, for the snapshot at `index`.
    fn save_rows(&self, rows: Vec<Row>, index: u64) -> BoxFuture<io::Result<()>>;

    /// Starts or resumes the download of a file of size `bytes`, for the snapshot at `index`.
    fn download(&self, id: u64, bytes: u64, index: u64) -> BoxFuture<io::Result<Download>>;
}

/// A leader's part in a transfer. Its log keeps the entries that the receiver needs next as long as this exists.
pub trait Lead: Send + Sync {
    /// A unique ID of this transfer.
    fn id(&self) -> u64;

    /// The followers that are caught up, the furthest first.
    fn followers(&self) -> Vec<u64>;

    /// Whether this member still leads in the term of the message.
    fn goes_on(&self) -> bool;

    /// The receiver has the database.
    fn complete(self: Box<Self>);
}

/// A file that is being saved.
pub struct Download {
    /// The number of bytes that are already saved.
    pub offset: u64,
    /// Takes the remaining bytes. If it is dropped before the end, what was sent stays for the next download of the same file.
    pub sender: ChunkSender,
    /// Ends when the file is checked and durable; with [`io::ErrorKind::InvalidData`] if it is damaged.
    pub saved: BoxFuture<io::Result<()>>,
}
