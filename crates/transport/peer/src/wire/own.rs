//! retcd's extensions of the peer protocol: POSTs with protobuf requests and responses. etcd members answer 404.
//!
//! | [route](retcd_routes::PeerRoute) | request | response |
//! |---|---|---|
//! | `ReadNotices` | [`Reads`] | [`Topics`] |
//! | `RenewLeases` | [`Renewals`] | [`Ttls`] |
//! | `DatabaseOffer` | [`Offer`] | [`Progress`] |
//! | `DatabaseOpen` | [`Open`] | [`Opened`] |
//! | `DatabaseRead` | [`Read`] | raw bytes |
//! | `DatabaseClose` | [`Close`] | empty |

use retcd_api::raftpb;

/// Linearizable reads that the sender has answered.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Reads {
    #[prost(fixed32, repeated, tag = "1")]
    pub topics: Vec<u32>,
    /// One for each topic.
    #[prost(int64, repeated, tag = "2")]
    pub revisions: Vec<i64>,
}

/// The topics whose reads the responding member wants reported.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Topics {
    #[prost(fixed32, repeated, tag = "1")]
    pub topics: Vec<u32>,
}

/// A follower asks its leader to renew leases.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Renewals {
    /// The follower's term after its clients had sent all of these renewals.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(sfixed64, repeated, tag = "2")]
    pub leases: Vec<i64>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Ttls {
    /// One for each lease. 0 means only that it was not renewed, not that it is gone.
    #[prost(int64, repeated, tag = "1")]
    pub secs: Vec<i64>,
}

/// A leader asks a member to fetch a database. The leader resends the offer until the fetch has ended.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Offer {
    /// Stays the same when the offer is resent.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Raft's snapshot message, without a database. Its context is the receiver's credential.
    #[prost(message, required, tag = "2")]
    pub message: raftpb::Message,
    /// The members that may have the database, in order of preference.
    #[prost(message, repeated, tag = "3")]
    pub sources: Vec<Source>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Source {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(string, repeated, tag = "2")]
    pub urls: Vec<String>,
}

/// The receiver's progress with an offer. Local failures are returned as HTTP errors.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Progress {
    #[prost(enumeration = "Stage", tag = "1")]
    pub stage: i32,
    /// The index of the database; 0 until a source has opened it.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
    #[prost(uint64, tag = "4")]
    pub source: u64,
    /// Always true. Without it, a leader of 0.2.4 would send a bbolt file, not a record stream.
    #[prost(bool, tag = "5")]
    pub takes_records: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
pub enum Stage {
    Running = 0,
    /// The database is durable, and Raft has the message.
    Done = 1,
    /// No source has delivered a database.
    Unavailable = 2,
}

/// The receiver asks a source for a database that matches the leader's message.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Open {
    #[prost(message, required, tag = "1")]
    pub message: raftpb::Message,
    /// The newest file format that the receiver supports.
    #[prost(uint32, tag = "2")]
    pub format_max: u32,
    /// The receiver is an arbiter: it wants no file, but the few rows that are not about keys.
    #[prost(bool, tag = "3")]
    pub without_keys: bool,
    /// All of the file must be encrypted with this key; 0 for none.
    #[prost(fixed32, tag = "4")]
    pub key_id: u32,
    /// The receiver cannot be dialed, and wants the record stream that the leader would post.
    #[prost(bool, tag = "5")]
    pub as_records: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Opened {
    /// Random, because it permits reading the file. A file with the same ID has the same content.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
    /// Index, term and members of exactly what the file holds.
    #[prost(message, required, tag = "3")]
    pub snapshot: raftpb::Snapshot,
    /// Sent to an arbiter instead of the file.
    #[prost(message, repeated, tag = "4")]
    pub rows: Vec<Row>,
    /// The key ID of the [`Open`]. Only a receiver of 0.2.4 reads it.
    #[prost(fixed32, tag = "5")]
    pub key_id: u32,
}

/// An entry of a database.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Row {
    /// The name of the bucket.
    #[prost(string, tag = "1")]
    pub bucket: String,
    #[prost(bytes = "vec", tag = "2")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    pub value: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Read {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(uint64, tag = "2")]
    pub offset: u64,
    #[prost(uint32, tag = "3")]
    pub len: u32,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Close {
    #[prost(uint64, tag = "1")]
    pub id: u64,
}
