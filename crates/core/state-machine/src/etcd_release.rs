//! [`EtcdRelease`]: how etcd 3.5 and 3.6 apply entries differently from etcd 3.7.
//!
//! Their patch releases have added checks to apply, so the outcome of an entry depends on the
//! release. A member beside them must reach their outcome:
//!
//! | entry proposed by | applied as by |
//! |---|---|
//! | etcd | the release that this member has last seen among its peers |
//! | retcd | the release that the entry names, if any |
//!
//! A retcd member still makes all of etcd 3.7's checks for its own clients, before it proposes.
//! See `docs/internals/decisions/029-older-etcd-releases.md`.

use std::fmt;

use prost::Message;

use crate::cluster::Cluster;

/// A release of etcd 3.5 or 3.6.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EtcdRelease {
    minor: u64,
    patch: u64,
}

/// A field that is appended to an `InternalRaftRequest`. Clients cannot set it.
#[derive(Message)]
struct EntryField {
    #[prost(uint64, tag = "7002")]
    release: u64,
}

impl EtcdRelease {
    /// Reads a version such as `3.5.1` or `3.5.16-k3s1`. `None` for any other minor version.
    pub fn parse(version: &str) -> Option<Self> {
        let mut numbers = version.strip_prefix("3.")?.split(|it: char| !it.is_ascii_digit());
        let mut next = || numbers.next()?.parse::<u8>().ok().map(u64::from);
        Self::from_number(next()? * 1000 + next()?)
    }

    /// Whether a simple token ends with the index of its entry, instead of the preceding index.
    pub fn has_own_index_in_tokens(self) -> bool {
        !self.is_at_least(3, 0)
    }

    /// Whether a permission with an empty key or range is rejected.
    pub(crate) fn validates_permissions(self) -> bool {
        self.is_at_least(8, 0)
    }

    /// Whether an administrator may revoke a lease with an old auth revision.
    pub(crate) fn exempts_administrators_from_lease_checks(self) -> bool {
        self.is_at_least(10, 0)
    }

    pub(crate) fn authorizes_nested_txns(self) -> bool {
        self.is_at_least(28, 9)
    }

    /// Whether the lease and `prev_kv` of a transaction's put need permissions.
    pub(crate) fn authorizes_put_options(self) -> bool {
        self.is_at_least(30, 11)
    }

    /// Whether the NOSPACE alarm rejects a transaction whose puts are all nested.
    pub(crate) fn charges_nested_puts(self) -> bool {
        self.is_at_least(33, 14)
    }

    fn is_at_least(self, patch_of_3_5: u64, patch_of_3_6: u64) -> bool {
        self.patch >= if self.minor == 5 { patch_of_3_5 } else { patch_of_3_6 }
    }

    /// Whether a member of the cluster may run this release, or return to it.
    pub(crate) fn may_run_in(self, cluster: &Cluster) -> bool {
        let minor = cluster.version().and_then(|it| it.split('.').nth(1)?.parse().ok());
        minor <= Some(self.minor) && cluster.rules_level() == 0
    }

    /// Names this release in an encoded `InternalRaftRequest`.
    pub fn append_to(self, entry: &mut Vec<u8>) {
        EntryField { release: self.number() }.encode_raw(entry);
    }

    pub(crate) fn named_by(entry: &[u8]) -> Option<Self> {
        Self::from_number(EntryField::decode(entry).ok()?.release)
    }

    /// 5016 for 3.5.16.
    pub(crate) fn number(self) -> u64 {
        self.minor * 1000 + self.patch
    }

    pub(crate) fn from_number(number: u64) -> Option<Self> {
        let (minor, patch) = (number / 1000, number % 1000);
        matches!(minor, 5 | 6).then_some(EtcdRelease { minor, patch })
    }
}

impl fmt::Display for EtcdRelease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "3.{}.{}", self.minor, self.patch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_of_3_5_and_3_6_are_read() {
        let number = |version| EtcdRelease::parse(version).map(EtcdRelease::number);
        let known = ["3.5.1", "3.5.16-k3s1", "3.6.5+git"];
        assert_eq!(known.map(number), [5001, 5016, 6005].map(Some));
        assert_eq!(["3.7.4", "3.4.23", "3.5", "3.4.1001", ""].map(number), [None; 5]);
    }
}
