//! The peer transport: etcd's rafthttp protocol, so that etcd members can be in the same cluster.
//!
//! ```text
//!   any thread                                                                            other member
//!   ──────────                                                                            ────────────
//!   Network::send ─► outbox of the peer ─┬► append stream  ─► response to its GET …/msgapp   ─► its reader
//!                                        └► message stream ─► response to its GET …/message  ─► its reader
//!                       background runtime
//!                       ──────────────────
//!                       pipeline (no stream is up)         ─► POST /raft
//!                       snapshot sender                    ─► POST /raft/snapshot
//!
//!   Inbox::step ◄── stream readers (our own GETs at the peer), POST /raft, POST /raft/snapshot
//! ```
//!
//! The receiver dials: each member opens both streams at every peer and reads the endless responses, so two members
//! have four streams.
//!
//! There is no task between Raft and a stream's socket: a thread switch costs more than all other work for a small message. The sending
//! thread writes directly to the socket, and a reader decodes messages in its read buffer. Messages wait in the outbox for the background
//! runtime only when the socket is full. Hyper serves all other requests, and hands over the socket for a stream.
//!
//! Three rules keep network problems away from the rest of the member:
//! - [`Network::send`] never blocks and never calls back; dropped messages are reported to Raft later, from the runtime.
//! - Every queue is bounded in messages and bytes. A full queue drops messages and reports the loss, and Raft retransmits.
//! - Every wait for a peer has a timeout; a stream that is silent for five seconds is closed.
//!
//! | module | purpose |
//! |---|---|
//! | `network` | the transport's handle: sends messages, adds and removes peers |
//! | `shared`, `tasks` | the state of each peer, and its tasks |
//! | `outbox` | the channels to a peer, and the queues of messages that wait |
//! | `stream_writer`, `pipeline`, `snapshot_stream` | sending: streams, POSTs, databases |
//! | `stream_reader`, `stream_response` | the streams that this member reads |
//! | `server`, [`requests`] | the peer port: Raft, and requests about members, leases, hashes |
//! | `member_client` | sends such a request to a member, at whichever of its URLs works |
//! | [`client`] | the requests, at one URL |
//! | `status`, `connection_pool` | whether a peer is active, and the idle connections to it |
//! | `screening` | keeps a member without a log from voting under the ID of one that has started |
//! | [`joining`] | requests of hosts that use `--join` |
//! | `own_requests` | requests that only retcd's members exchange |
//! | `database_offer`, `database_fetch` | retcd only: transfers of raw database files |
//! | `read_notices` | retcd only: notices of reads, which trigger watch progress notifications on other members |
//! | `credentials` | retcd only: proves membership at the routes that return data |
//! | `histories` | retcd only: refuses members of another history, and fences a replaced one |
//! | `callbacks` | the traits by which the transport calls the member |
//! | `wire/` | formats |

mod body;
mod callbacks;
mod chunks;
pub mod client;
mod connection_pool;
mod credentials;
mod database_fetch;
mod database_offer;
mod foreign_calls;
mod histories;
mod ids;
pub mod joining;
mod member_client;
mod metrics;
mod minor_version;
mod network;
mod outbox;
mod own_requests;
mod pipeline;
mod probe;
mod read_notices;
mod record_pull;
pub mod requests;
mod screening;
mod server;
mod shared;
mod snapshot_stream;
mod status;
mod stream_reader;
mod stream_response;
mod stream_writer;
mod tasks;
mod urls;
pub mod wire;

#[cfg(test)]
mod tests;

pub use callbacks::{
    BoxFuture, Callbacks, DatabaseFiles, Download, Encoding, Follower, Inbox, IncomingSnapshot,
    Leadership, LeaseError, OutgoingSnapshot, PeerCaller, PeerRequests, SnapshotReceiver,
    SnapshotSource, Versions,
};
pub use chunks::{ChunkSender, Chunks, chunks};
pub use credentials::Credential;
pub use ids::Ids;
pub use member_client::MemberClient;
pub use minor_version::Minor;
pub use network::Network;
pub use shared::Settings;
pub use snapshot_stream::snapshot_index;
#[doc(hidden)]
pub use stream_response::fuzz_stream_response;
