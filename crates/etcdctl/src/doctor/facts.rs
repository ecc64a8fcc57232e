//! The facts about a cluster: the result of collection, and the only input of the rules.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use retcd_api::etcdserverpb::{Member, StatusResponse};

use super::settings::Settings;
use crate::metrics::Metrics;

pub(super) type Observed<T> = Result<T, Missing>;

/// Why a fact is missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Missing {
    Login,
    Permission,
    Other(String),
}

impl Missing {
    pub(super) fn because(reason: impl Into<String>) -> Self {
        Missing::Other(reason.into())
    }
}

impl fmt::Display for Missing {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Missing::Login => "a login is required",
            Missing::Permission => "the root role is required",
            Missing::Other(reason) => reason,
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Facts {
    /// Unix time in seconds.
    pub(super) now: i64,
    pub(super) cluster_id: Option<u64>,
    /// Empty if no member has answered.
    pub(crate) members: Vec<MemberFacts>,
    /// Set if there is no member list. Then `members` has only those at the given endpoints.
    pub(super) missing_list: Option<Missing>,
    /// Given endpoints that do not answer and are not a member's client URL, with the cause.
    pub(super) silent_endpoints: Vec<(String, String)>,
    /// Endpoints that answer for another cluster, or for a member that is not listed, with their cluster ID.
    pub(super) foreign_endpoints: Vec<(String, u64)>,
    pub(super) chains: Vec<Chain>,
    pub(crate) login_error: Option<String>,
}

#[derive(Debug)]
pub(crate) struct MemberFacts {
    pub(super) member: Member,
    /// Without control characters.
    pub(super) name: String,
    pub(super) liveness: Liveness,
    /// If the member has not answered directly, this has at most a status that another member has relayed.
    pub(super) seen: Observation,
    /// Whether it has answered at an advertised client URL; `None` if none was tried.
    pub(super) client_url: Option<Result<(), String>>,
    /// Why the leader cannot rely on this voter.
    pub(super) unfit: Option<&'static str>,
    /// The members that it reaches at their peer URLs.
    pub(super) reached_peers: Observed<Vec<u64>>,
    /// The latest round-trip times in seconds, by member. Empty for etcd.
    pub(super) round_trips: BTreeMap<u64, f64>,
    /// Entries that were committed before the examination, and that it has not applied within the timeout.
    pub(super) unapplied_entries: u64,
    /// All digests of a cluster are comparable with each other.
    pub(super) digest: Observed<Digest>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Liveness {
    /// It answers this program or another member.
    Up,
    Down(String),
    /// It does not answer this program, and no member reports its connections.
    Unknown,
}

/// The responses of one endpoint.
#[derive(Debug, Clone)]
pub(super) struct Observation {
    /// Empty for a member that has not answered directly.
    pub(super) endpoint: String,
    pub(super) status: Observed<StatusResponse>,
    pub(super) list: Observed<Vec<Member>>,
    /// Whether a linearizable read has succeeded.
    pub(super) serves_reads: Observed<bool>,
    pub(super) metrics: Observed<Metrics>,
    pub(super) settings: Observed<Settings>,
    /// Bounds of its clock minus the local clock, in seconds.
    pub(super) clock_offset: Observed<RangeInclusive<f64>>,
}

/// A member's data at one revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Digest {
    pub(super) revision: i64,
    pub(super) content: Content,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    Hash {
        compact_revision: i64,
        hash: u32,
    },
    /// Such a revision has another hash after a physical compaction than before it.
    NoKeys,
    /// The member lacks the revision, although it has applied the entry that created it at another member.
    NoRevision,
}

/// The certificates of a listener or a file.
#[derive(Debug)]
pub(super) struct Chain {
    pub(super) source: ChainSource,
    /// Validity periods in Unix time: the leaf's, then those of its CAs.
    pub(super) periods: Observed<Vec<RangeInclusive<i64>>>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ChainSource {
    ClientUrl(String),
    PeerUrl(String),
    /// `--cert`
    Own,
}

impl fmt::Display for ChainSource {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ChainSource::ClientUrl(url) => write!(formatter, "server certificate at {url}"),
            ChainSource::PeerUrl(url) => write!(formatter, "peer certificate at {url}"),
            ChainSource::Own => formatter.write_str("client certificate in --cert"),
        }
    }
}

impl Facts {
    pub(super) fn voters(&self) -> impl Iterator<Item = &MemberFacts> {
        self.members.iter().filter(|it| !it.member.is_learner)
    }

    /// The members that are not known to lack a database with keys.
    pub(super) fn with_keys(&self) -> impl Iterator<Item = &MemberFacts> {
        self.members.iter().filter(|it| it.kind() != "arbiter")
    }

    /// Whether a linearizable read has proved that there is a quorum.
    pub(super) fn has_quorum(&self) -> bool {
        self.members.iter().any(MemberFacts::serves_reads)
    }
}

impl MemberFacts {
    pub(super) fn id(&self) -> u64 {
        self.member.id
    }

    pub(super) fn is_up(&self) -> bool {
        self.liveness == Liveness::Up
    }

    pub(super) fn serves_reads(&self) -> bool {
        self.seen.serves_reads == Ok(true)
    }

    pub(super) fn status(&self) -> Option<&StatusResponse> {
        self.seen.status.as_ref().ok()
    }

    pub(super) fn metric(&self, name: &str) -> Option<i64> {
        self.seen.metrics.as_ref().ok()?.integer(name)
    }

    pub(super) fn setting(&self, flag: &str) -> Option<&str> {
        self.seen.settings.as_ref().ok()?.get(flag)
    }

    pub(super) fn has_leader(&self) -> Option<bool> {
        let by_metric = || Some(self.metric("etcd_server_has_leader")? == 1);
        self.status().map(|status| status.leader != 0).or_else(by_metric)
    }

    pub(super) fn is_shadow(&self) -> bool {
        self.metric("retcd_shadow_compared_revisions_total").is_some()
    }

    pub(super) fn kind(&self) -> &'static str {
        let Member { name, client_ur_ls, is_learner, .. } = &self.member;
        match self.seen.metrics.as_ref().ok().and_then(Metrics::member_kind) {
            _ if self.is_shadow() => "shadow",
            Some(kind) => kind,
            None if *is_learner => "learner",
            None if !name.is_empty()
                && client_ur_ls.is_empty()
                && self.is_up()
                && self.seen.metrics.is_err() =>
            {
                "arbiter"
            }
            None => "voter",
        }
    }
}

impl Observation {
    pub(super) fn missing(reason: &Missing) -> Self {
        Observation {
            endpoint: String::new(),
            status: Err(reason.clone()),
            list: Err(reason.clone()),
            serves_reads: Err(reason.clone()),
            metrics: Err(reason.clone()),
            settings: Err(reason.clone()),
            clock_offset: Err(reason.clone()),
        }
    }
}

/// The part of a member list that decides quorums and connections, in a comparable form.
pub(super) fn configuration(list: &[Member]) -> BTreeMap<u64, (bool, Vec<String>)> {
    let entry = |member: &Member| {
        let mut urls = member.peer_ur_ls.clone();
        urls.sort();
        (member.id, (member.is_learner, urls))
    };
    list.iter().map(entry).collect()
}
