//! The client library: typed calls to an etcd cluster over several endpoints.
//!
//! ```text
//!   concurrency/  naming/                     locks, elections and queues; service discovery
//!   watch/  lease/                            streams that resume, mirrors, renewals
//!   kv  pages  txn  auth  cluster  lock …     one file per gRPC service
//!   attempts                                  deadline, authentication, size limit, retries
//!   connection/                               dialing, HTTP/2, and the balancer
//! ```
//!
//! A [`Client`] is cheap to clone; clones share the connections. Calls go round robin to the
//! healthy endpoints. Reads and streams leave a member that hangs or is cut off.
//!
//! What is repeated after a failure follows etcd's own client: a request that certainly never left this process may
//! always be sent to the next endpoint; a read may also be repeated when its response was lost or `Unavailable`; a
//! write may not, since it could have been applied ([`Error::may_have_happened`]). Long-lived streams
//! ([`Subscription`], [`Watcher`], [`KeepAlive`]) reconnect to another endpoint and resume.
//!
//! ```no_run
//! # async fn example() -> Result<(), retcd_client::Error> {
//! use std::time::Duration;
//! use retcd_client::{Client, Get, Put};
//!
//! let client = Client::builder(["127.0.0.1:2379"]).timeout(Duration::from_secs(5)).build()?;
//! client.put(Put::new("k", "v")).await?;
//! assert_eq!(client.range(Get::key("k")).await?.kvs[0].value, "v");
//! # Ok(())
//! # }
//! ```
//!
//! See also: [`Client::watch`] for events, [`concurrency::Session`] for a lease that is kept alive, [`concurrency`] for
//! locks, elections and queues, [`naming`] for services by name, [`Client::namespaced`], [`Client::ordered`],
//! [`Leasing`], [`Mirror`] and [`CachedMirror`] for other views of the keys, [`Client::get_json`] for values as types. Each
//! has a runnable program in `examples/`, and `docs/develop/cookbook` has recipes.
//!
//! # Features
//!
//! | feature | default | what |
//! |---|---|---|
//! | `tls` | yes | encrypted connections |
//! | `concurrency` | yes | [`concurrency`], and the cache [`Leasing`] |
//! | `naming` | yes | [`naming`], for client stubs of tonic |
//! | `json` | yes | values as JSON |
//! | `srv` | yes | [`srv_endpoints`], the endpoints of a domain |
//! | `serde` | | `Serialize` and `Deserialize` for requests and messages |
//! | `blocking` | | calls that block their thread |
//!
//! # Types of other crates
//!
//! Requests and responses are the messages of etcd's API, as [prost] generates them: [`api`] has them all, with
//! [`bytes::Bytes`] for keys and values. [`naming`] gives channels to client stubs of [tonic], and takes its `Endpoint`.
//! Streams are those of `futures-core`, and [`Builder::dial_with`] takes tokio's.
//! Nothing else that is public comes from elsewhere.

#![warn(missing_docs)]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod attempts;
mod auth;
mod backoff;
#[cfg(feature = "blocking")]
pub mod blocking;
mod client;
mod cluster;
#[cfg(feature = "concurrency")]
pub mod concurrency;
mod connect_failure;
mod connection;
mod encoded;
mod endpoints;
mod error;
mod history;
mod identity;
mod inspection;
mod into_bytes;
#[cfg(feature = "json")]
pub mod json;
mod key_range;
mod kv;
mod lease;
mod lock;
mod locking;
mod maintenance;
mod metadata;
mod namespace;
#[cfg(feature = "naming")]
pub mod naming;
mod ordering;
mod pages;
mod request;
mod retryable_errors;
mod running;
mod seen;
mod task;
mod timer;
mod txn;
mod watch;

pub use client::{Builder, Client};
pub use cluster::{Consistency, Suffrage};
#[cfg(feature = "concurrency")]
pub use concurrency::leasing::Leasing;
pub use connect_failure::{ConnectFailure, ConnectFailureKind};
#[doc(hidden)]
pub use connection::fuzz_addresses;
#[cfg(feature = "srv")]
pub use connection::srv::srv_endpoints;
#[cfg(feature = "tls")]
pub use connection::tls::Tls;
#[doc(hidden)]
pub use encoded::EncodedStream;
pub use endpoints::EndpointSync;
pub use error::{Error, Interruption, Outcome};
pub use inspection::Inspection;
pub use into_bytes::IntoBytes;
pub use key_range::{from_key_range, prefix_end, prefix_range};
pub use kv::RangeStream;
pub use lease::calls::{KeepAlive, Lease};
pub use lease::id::{LeaseId, Ttl};
pub use lock::LeaderStream;
pub use maintenance::Snapshot;
pub use pages::RangePages;
pub use request::{Compact, Delete, Get, Put, Watch};
pub use txn::{Condition, Txn, compare, key, keys_with_prefix};
pub use watch::cached_mirror::{CachedMirror, MirrorChange, MirrorChanges};
pub use watch::mirror::Mirror;
pub use watch::subscription::Subscription;
pub use watch::watcher::{Watcher, cancellation, is_progress_notify};

pub use bytes;
pub use prost;
pub use retcd_api as api;
pub use retcd_api::error::{Code, RpcError};
pub use retcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
pub use retcd_api::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, Member, PutRequest, PutResponse,
    RangeRequest, RangeResponse, ResponseHeader, StatusResponse, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchResponse,
};
pub use retcd_api::mvccpb::event::EventType;
pub use retcd_api::mvccpb::{Event, KeyValue};
#[cfg(feature = "naming")]
pub use tonic;

/// The code of the cookbook, so that it compiles.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/develop/client.md")]
pub struct Cookbook;
