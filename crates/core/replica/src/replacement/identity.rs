//! Cluster identity: which cluster a host without data joins, and whether it may bootstrap one.
//!
//! Invariants
//! - **Any sign of an existing cluster forbids bootstrapping**: a [`Pin`], a call from a member, or a file that a member has left
//!   behind, at any of the hosts. The cluster may have grown beyond the addresses that the hosts were given.
//! - **Silence proves nothing**: a member with all data may be down. So all addresses must answer.
//! - **Each host counts once.** A stale name may lead to another host, which then answers twice.
//! - **At most one host bootstraps**, of those that were given the same addresses: the first by URL. After that it no longer
//!   answers as [`Waiting`].
//! - **A host never chooses between two clusters**, unless it is pinned to one of them.

use std::collections::BTreeSet;

use retcd_mutants::{Mutant, is_on};

/// The cluster that an operator has tied a host to. A host with a pin never bootstraps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pin {
    None,
    /// Any existing cluster that is found.
    Any,
    Cluster(u64),
}

impl Pin {
    pub fn admits(self, cluster: u64) -> bool {
        match self {
            Pin::None | Pin::Any => true,
            Pin::Cluster(pinned) => pinned == cluster,
        }
    }
}

/// The result of probing one configured address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// A member of the cluster with this ID.
    Member(u64),
    Waiting(Waiting),
    Silent,
}

/// A host that has no data and waits for a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting {
    /// Its first peer URL.
    pub url: String,
    /// The host will store keys and vote.
    pub may_bootstrap: bool,
    /// The host has seen a sign of an existing cluster.
    pub knows_of_cluster: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    Join(u64),
    Bootstrap,
    Wait(Obstacle),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error(
        "waiting for a member of the cluster; a new cluster is bootstrapped only when a different host answers at each \
         address of --join, this one among them"
    )]
    NoMember,
    #[error(
        "waiting for a member of the cluster that these hosts belonged to; if it was recovered on other hosts, add one of them \
         to --join; to bootstrap an empty cluster instead, stop its members, empty the data and log directories, and restart the hosts without --cluster-id"
    )]
    ClusterExists,
    #[error(
        "waiting for a member of the cluster to answer at the peer URLs of --join; with --cluster-id or --shadow, this host never bootstraps one"
    )]
    Pinned,
    #[error(
        "waiting, because members of different clusters answer; correct --join, or name the right cluster with --cluster-id"
    )]
    TwoClusters,
}

/// What the host `own` does next.
///
/// `answers` has one element per configured host. `callers` are the clusters whose members call the host and list its peer
/// URL.
pub fn decide(own: &Waiting, pin: Pin, answers: &[Answer], callers: &[u64]) -> Decision {
    let pin = if is_on(Mutant::IgnorePin) { Pin::None } else { pin };
    let respects_signs = !is_on(Mutant::IgnoreSignsOfCluster);
    let mut clusters: BTreeSet<u64> = callers.iter().copied().filter(|_| respects_signs).collect();
    let mut waiting = Vec::new();
    for answer in answers {
        match answer {
            Answer::Member(cluster) => drop(clusters.insert(*cluster)),
            Answer::Waiting(host) => waiting.push(host),
            Answer::Silent => {}
        }
    }
    clusters.retain(|cluster| pin.admits(*cluster));
    match clusters.first() {
        Some(cluster) if clusters.len() == 1 || is_on(Mutant::JoinAnyCluster) => {
            return Decision::Join(*cluster);
        }
        Some(_) => return Decision::Wait(Obstacle::TwoClusters),
        None if pin != Pin::None => return Decision::Wait(Obstacle::Pinned),
        None => {}
    }
    if respects_signs && waiting.iter().chain([&own]).any(|host| host.knows_of_cluster) {
        return Decision::Wait(Obstacle::ClusterExists);
    }
    let hosts: BTreeSet<_> = waiting.iter().map(|host| &host.url).collect();
    let all_wait = hosts.len() == answers.len() || is_on(Mutant::FoundWithoutAllAnswers);
    let is_alone = answers.len() == 1;
    let first = waiting.iter().filter(|host| host.may_bootstrap).map(|host| &host.url).min();
    if all_wait && !is_alone && first == Some(&own.url) {
        Decision::Bootstrap
    } else {
        Decision::Wait(Obstacle::NoMember)
    }
}

#[cfg(test)]
mod tests {
    use super::Answer::{Member, Silent};
    use super::Decision::{Bootstrap, Join, Wait};
    use super::*;

    fn host(url: &str) -> Waiting {
        Waiting { url: url.to_owned(), may_bootstrap: url != "arbiter", knows_of_cluster: false }
    }

    fn waits(url: &str) -> Answer {
        Answer::Waiting(host(url))
    }

    #[test]
    fn only_the_first_full_member_bootstraps_and_only_if_all_wait() {
        let bootstraps = |own, all: &[Answer]| decide(&host(own), Pin::None, all, &[]) == Bootstrap;
        let all = ["c", "arbiter", "b"].map(waits);
        let own = ["arbiter", "b", "c", "d"];
        assert_eq!(own.map(|own| bootstraps(own, &all)), [false, true, false, false]);
        assert!(!bootstraps("b", &[waits("b"), waits("c"), Silent]));
        assert!(!bootstraps("b", &[waits("b"), waits("b")]), "it has asked only itself");
        assert!(!bootstraps("b", &[waits("b")]));
        assert!(!bootstraps("b", &[waits("b"), waits("c"), waits("c")]), "the name of d is stale");
    }

    #[test]
    fn a_sign_of_a_cluster_at_any_host_forbids_bootstrapping() {
        let all = ["b", "c"].map(waits);
        assert_eq!(decide(&host("b"), Pin::Any, &all, &[]), Wait(Obstacle::Pinned));
        assert_eq!(decide(&host("b"), Pin::None, &all, &[7]), Join(7));
        let all = [waits("b"), Answer::Waiting(Waiting { knows_of_cluster: true, ..host("c") })];
        assert_eq!(decide(&host("b"), Pin::None, &all, &[]), Wait(Obstacle::ClusterExists));
    }

    #[test]
    fn only_a_pin_decides_between_two_clusters() {
        let decide = |pin| decide(&host("b"), pin, &[Member(1), Silent], &[2]);
        assert_eq!([Pin::None, Pin::Any].map(decide), [Wait(Obstacle::TwoClusters); 2]);
        assert_eq!([2, 3].map(Pin::Cluster).map(decide), [Join(2), Wait(Obstacle::Pinned)]);
    }
}
