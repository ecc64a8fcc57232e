//! Discovery: finds the members of a new cluster when `--initial-cluster` does not list them.
//!
//! - [`registry`]: another etcd cluster keeps a list under a token. Every new member adds itself and waits until the
//!   list is complete;
//! - [DNS](retcd_net::discovery): the SRV records of a domain are the list.
//!
//! Both return the text that `--initial-cluster` would have had. They are not used once the member has a log.

pub(crate) mod registry;

/// Why the members of a new cluster were not found.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to join discovery cluster ({0})")]
    Registry(#[from] registry::Error),
    #[error(transparent)]
    Dns(#[from] retcd_net::discovery::Error),
    /// The registry lists a cluster's initial members, not its current ones.
    #[error("discovery URL should not be set when joining existing initial cluster")]
    ExistingCluster,
}
