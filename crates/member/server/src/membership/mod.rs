//! Cluster membership: who may join, what each member publishes, the cluster version,
//! and repairs. The calls that change the membership are in `services/cluster.rs`.

pub(crate) mod admission;
pub(crate) mod list_repair;
pub(crate) mod listing;
pub(crate) mod publish;
pub(crate) mod self_repair;
pub(crate) mod versions;
