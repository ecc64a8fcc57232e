//! The minor releases of the members, and the cluster version.

use crate::facts::{Facts, MemberFacts};

/// A new cluster has this version until the leader has asked all members for theirs.
const INITIAL_CLUSTER_VERSION: (u32, u32) = (3, 0);

impl Facts {
    /// The highest cluster version in the members' metrics.
    pub(crate) fn cluster_version(&self) -> Option<(u32, u32)> {
        let metrics = self.members.iter().filter_map(|it| it.seen.metrics.as_ref().ok());
        let versions = metrics.flat_map(|it| it.active("etcd_cluster_version", "cluster_version"));
        versions.filter_map(major_minor).max().filter(|it| *it > INITIAL_CLUSTER_VERSION)
    }
}

impl MemberFacts {
    pub(crate) fn release(&self) -> Option<(u32, u32)> {
        major_minor(&self.status()?.version)
    }

    pub(crate) fn holds_version(&self) -> bool {
        self.metric("retcd_cluster_version_held") == Some(1)
    }
}

pub(crate) fn major_minor(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    numbers.next()?.zip(numbers.next()?)
}
