//! The client library: typed calls to an etcd cluster over several endpoints.
//!
//! ```text
//!   concurrency   naming   leasing  mirror          locks and elections, service discovery, caches
//!          \          \      /       /
//!   kv  pages  txn  watch  lease  auth  cluster  maintenance  lock      one file per gRPC service
//!                │         │
//!               hub    renewals    streams for all watches and leases of a client
//!                │
//!             attempts             deadline, authentication, size limit, retries
//!                │
//!             balancer             connections, their health, and which one gets the next attempt
//!                │
//!              http2               frames, windows, streams
//!                │
//!            dial  tls             TCP or unix sockets, encryption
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

mod addresses;
mod attempts;
mod auth;
mod backoff;
mod balancer;
#[cfg(feature = "blocking")]
pub mod blocking;
mod cached_mirror;
mod client;
mod cluster;
#[cfg(feature = "concurrency")]
pub mod concurrency;
mod connect_failure;
mod dial;
mod encoded;
mod endpoints;
mod error;
mod history;
mod http2;
mod hub;
mod identity;
mod inspection;
mod into_bytes;
#[cfg(feature = "json")]
pub mod json;
mod kv;
mod leader;
mod lease;
mod lease_id;
#[cfg(feature = "concurrency")]
mod leasing;
mod lock;
mod maintenance;
mod metadata;
mod mirror;
mod namespace;
#[cfg(feature = "naming")]
pub mod naming;
mod ordering;
mod pages;
mod proxy;
mod renewals;
mod request;
mod responses;
mod running;
#[cfg(feature = "concurrency")]
mod shutdown;
#[cfg(feature = "srv")]
mod srv;
mod subscription;
mod task;
mod timer;
#[cfg(feature = "tls")]
mod tls;
#[cfg(not(feature = "tls"))]
#[path = "no_tls.rs"]
mod tls;
mod txn;
mod watch;

pub use cached_mirror::{CachedMirror, MirrorChange, MirrorChanges};
pub use client::{Builder, Client, Config};
pub use cluster::{Consistency, Suffrage};
pub use connect_failure::{ConnectFailure, ConnectFailureKind};
pub use encoded::EncodedStream;
pub use endpoints::EndpointSync;
pub use error::{Error, Outcome};
pub use inspection::Inspection;
pub use into_bytes::IntoBytes;
pub use kv::{RangeStream, from_key_range, prefix_end, prefix_range};
pub use lease::{KeepAlive, Lease};
pub use lease_id::{LeaseId, Ttl};
#[cfg(feature = "concurrency")]
pub use leasing::Leasing;
pub use lock::LeaderStream;
pub use maintenance::Snapshot;
#[allow(deprecated, reason = "programs that name the old type still compile")]
pub use mirror::Base;
pub use mirror::Mirror;
pub use pages::RangePages;
#[doc(hidden)]
pub use proxy::fuzz_addresses;
pub use request::{Compact, Delete, Get, Put, Watch};
#[cfg(feature = "srv")]
pub use srv::srv_endpoints;
pub use subscription::Subscription;
#[cfg(feature = "tls")]
pub use tls::Tls;
pub use txn::{Condition, Txn, compare, key, keys_with_prefix};
pub use watch::{Watcher, cancellation, is_progress_notify};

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
