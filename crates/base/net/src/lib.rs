//! URLs, listeners, TLS and DNS: connections, whatever protocol they carry.
//!
//! - [`url`] reads etcd's URLs, [`initial_cluster`] the lists of members with theirs, [`are_same`] compares them;
//! - [`listener`] binds a URL and accepts connections;
//! - [`tls`] encrypts connections in both directions;
//! - [`Dialer`] connects to a URL, and [`http_connection`] sends requests over such a connection;
//! - [`in_process`] has connections without a socket;
//! - [`dns`] resolves names, [`discovery`] the members of a domain's cluster;
//! - [`descriptors`] is about how many sockets and files there may be.

pub mod descriptors;
mod dialer;
pub mod discovery;
pub mod dns;
pub mod http_connection;
pub mod in_process;
pub mod initial_cluster;
pub mod listener;
mod same_urls;
pub mod tls;
pub mod url;

pub use dialer::Dialer;
pub use initial_cluster::InitialCluster;
pub use listener::{Bound, Listener, Socket, Stream};
pub use same_urls::{DNS_TIMEOUT, are_same};
pub use url::{Url, UrlList};
