//! An etcd member inside your program, or a cluster of them inside your test. It is the server of the program `etcd`, not an
//! imitation.
//!
//! ```
//! use retcd::client::{Get, Put};
//! use retcd::{Config, Member};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let member = Member::start(Config::in_memory()).await?; // or Config::at("data")
//! let client = member.client();
//! client.put(Put::new("color", "red")).await?;
//! assert_eq!(client.range(Get::key("color")).await?.kvs[0].value, "red");
//! # Ok(())
//! # }
//! ```
//!
//! - [`Member`] runs one member until it is dropped. [`Config`] has its settings.
//! - [`Cluster`] runs several, with a network between them that can be partitioned.
//! - [`test_client`] is a client with an empty store of its own.
//! - Faults: [`Member::pause`], [`Member::kill`], [`Member::slow_disk`], [`Member::fail_disk`], [`Member::advance_clock`],
//!   [`Cluster::partition`].
//!
//! A member has threads of its own, so it never waits for your runtime. It opens no port unless its [`Config`] asks for one.
//!
//! # What it leaves alone
//!
//! It never ends the process, and installs no signal handler, panic hook, logger or allocator. It raises no limit of open files.
//! Its log consists of [`tracing`](https://docs.rs/tracing) events. Whatever ends the program `etcd` is an error of
//! [`Member::wait`].
//!
//! # Stability
//!
//! The public API follows semantic versioning, as that of [`client`] does. Nothing in it comes from another crate than that one.

#![warn(missing_docs)]

mod choices;
mod cluster;
mod config;
mod disk;
mod error;
mod life;
mod member;
mod network;
mod port;
mod scratch;
mod settings;
mod setup;

pub use choices::{AutoCompaction, ClusterState, Console, Metrics, TlsVersion};
pub use cluster::Cluster;
pub use config::Config;
pub use error::Error;
pub use member::{Member, test_client};
pub use retcd_client as client;

/// The code of the manual, so that it compiles.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/develop/embedding.md")]
pub struct Manual;
