//! The facts about a cluster: the result of a survey, and the only input of the rules.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use retcd_api::etcdserverpb::{Member, MemberListResponse, StatusResponse};
use retcd_api::retcdpb::{HostSettings, VoterState};

use crate::condition::{Code, Condition};
use crate::hash_comparison::Digest;
use crate::metrics::Metrics;
use crate::settings::Settings;
use crate::shell::Shell;

/// What a slow host hashes in a second.
const HASHED_BYTES_PER_SEC: i64 = 100_000_000;
const HASHED_KEYS_PER_SEC: i64 = 300_000;

pub type Observed<T> = Result<T, Missing>;

/// Why a fact is missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Missing {
    Login,
    Permission,
    Other(String),
}

impl Missing {
    pub fn because(reason: impl Into<String>) -> Self {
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

/// What the user has asked for.
#[derive(Debug, Clone, Default)]
pub struct Request {
    pub scope: Scope,
    /// Unix time in seconds.
    pub now: i64,
    /// The given endpoints.
    pub endpoints: Vec<String>,
    /// The members whose data the user has given up. IDs that are not listed are ignored.
    pub lost: Vec<u64>,
    /// Whether hashes may pause large etcd members.
    pub allows_large_hashes: bool,
    pub shell: Shell,
}

/// What is examined. Each scope includes the one before.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Scope {
    /// Quorum, links, alarms and conditions. This is cheap enough to repeat every few seconds.
    #[default]
    Service,
    /// Metrics, settings, clocks and certificates.
    Members,
    /// Hashes.
    Data,
}

#[derive(Debug, Clone, Default)]
pub struct Facts {
    pub request: Request,
    /// The most reliable of the members' lists. Its header names the member that it is from.
    pub list: Option<MemberListResponse>,
    pub cluster_id: Option<u64>,
    /// Empty if no member has answered.
    pub members: Vec<MemberFacts>,
    /// Set if there is no member list. Then `members` has only those at the given endpoints.
    pub missing_list: Option<Missing>,
    /// Given endpoints that do not answer and are not a member's client URL, with the cause.
    pub silent_endpoints: Vec<(String, String)>,
    /// Endpoints that answer for another cluster, or for a member that is not listed, with their cluster ID.
    pub foreign_endpoints: Vec<(String, u64)>,
    pub chains: Vec<Chain>,
    pub login_error: Option<String>,
    /// Whether a member has said that authentication is enabled.
    pub has_authentication: bool,
}

#[derive(Debug, Clone)]
pub struct MemberFacts {
    pub member: Member,
    /// Without control characters.
    pub name: String,
    pub kind: Kind,
    /// False for etcd, and if the software is unknown.
    pub is_retcd: bool,
    pub liveness: Liveness,
    pub conditions: Observed<Vec<Condition>>,
    pub host: Option<HostSettings>,
    /// Whether it has authentication without peer mTLS. etcd does not report it.
    pub has_open_peer_port: Option<bool>,
    /// If the member has not answered directly, this has at most a status that another member has relayed.
    pub seen: Observation,
    /// Whether it has answered at an advertised client URL; `None` if none was tried.
    pub client_url: Option<Result<(), String>>,
    /// The member that has answered at each of those URLs.
    pub answering_ids: BTreeMap<String, u64>,
    /// The leader's view of this voter. An etcd leader reports none.
    pub by_leader: Option<VoterState>,
    /// Why its calls to other members have failed during the survey.
    pub peer_errors: BTreeMap<u64, String>,
    /// The members that it reaches at their peer URLs.
    pub reached_peers: Observed<Vec<u64>>,
    /// The latest round-trip times in seconds, by member. Empty for etcd.
    pub round_trips: BTreeMap<u64, f64>,
    /// Entries that were committed before the examination, and that it has not applied within the timeout.
    pub unapplied_entries: u64,
    /// Its revision after a linearizable read, if possible one that began after the survey.
    pub current_revision: i64,
    /// All digests of a cluster are comparable with each other.
    pub digest: Observed<Digest>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Voter,
    Arbiter,
    Observer,
    Learner,
    Shadow,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Voter => "voter",
            Kind::Arbiter => "arbiter",
            Kind::Observer => "observer",
            Kind::Learner => "learner",
            Kind::Shadow => "shadow",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Liveness {
    /// The member answers the survey or another member.
    Up,
    /// The member answers neither the survey nor the members that do.
    Down,
    /// The member does not answer the survey, and its peers cannot tell.
    Unknown,
}

/// The responses of one endpoint.
#[derive(Debug, Clone)]
pub struct Observation {
    /// Empty for a member that has not answered directly.
    pub endpoint: String,
    pub status: Observed<StatusResponse>,
    pub list: Observed<MemberListResponse>,
    /// Known without a login.
    pub has_leader: Option<bool>,
    /// Whether a linearizable read has succeeded.
    pub serves_reads: Observed<bool>,
    pub metrics: Observed<Metrics>,
    pub settings: Observed<Settings>,
    /// Bounds of its clock minus the local clock, in seconds.
    pub clock_offset: Observed<RangeInclusive<f64>>,
}

/// The certificates of a listener or a file.
#[derive(Debug, Clone)]
pub struct Chain {
    pub source: ChainSource,
    /// Validity periods in Unix time: the leaf's, then those of its CAs.
    pub periods: Observed<Vec<RangeInclusive<i64>>>,
    pub issuer: Issuer,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Issuer {
    /// The last period is that of a CA in `--cacert`.
    Trusted,
    /// The certificate has signed itself, as with automatic TLS.
    Itself,
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChainSource {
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
    pub fn member(&self, id: u64) -> Option<&MemberFacts> {
        self.members.iter().find(|it| it.id() == id)
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &MemberFacts> {
        self.members.iter().filter(|it| it.is_voter())
    }

    /// The members that are not known to lack a database with keys.
    pub(crate) fn with_keys(&self) -> impl Iterator<Item = &MemberFacts> {
        self.members.iter().filter(|it| it.kind != Kind::Arbiter)
    }

    pub(crate) fn full_voters(&self) -> impl Iterator<Item = &MemberFacts> {
        self.with_keys().filter(|it| it.is_voter())
    }

    pub(crate) fn reports(&self, code: Code) -> bool {
        self.members.iter().any(|it| it.has(code))
    }

    /// What hashing would cost, if it is left out because it would pause an etcd member for a
    /// second or more.
    pub fn hash_cost(&self) -> Option<String> {
        let etcd = self.voters().filter(|it| !it.is_retcd && self.voters().count() > 1);
        let etcd = etcd.filter(|_| !self.request.allows_large_hashes);
        let costs = etcd.filter_map(|it| {
            let bytes = it.status()?.db_size_in_use;
            let keys = it.metric("etcd_debugging_mvcc_keys_total").unwrap_or(0);
            Some((bytes / HASHED_BYTES_PER_SEC + keys / HASHED_KEYS_PER_SEC, bytes))
        });
        let (seconds, bytes) = costs.max().filter(|(seconds, _)| *seconds > 0)?;
        Some(format!(
            "each etcd member in turn reads {} for its hash, and may apply no writes for about \
             {seconds} s",
            size(bytes)
        ))
    }
}

impl MemberFacts {
    pub fn id(&self) -> u64 {
        self.member.id
    }

    pub(crate) fn hex_id(&self) -> String {
        format!("{:x}", self.id())
    }

    pub(crate) fn is_voter(&self) -> bool {
        !self.member.is_learner
    }

    pub fn is_up(&self) -> bool {
        self.liveness == Liveness::Up
    }

    pub fn serves_reads(&self) -> bool {
        self.seen.serves_reads == Ok(true)
    }

    pub fn status(&self) -> Option<&StatusResponse> {
        self.seen.status.as_ref().ok()
    }

    /// The revision in its status, or 0.
    pub(crate) fn revision(&self) -> i64 {
        self.status().and_then(|it| it.header).map_or(0, |it| it.revision)
    }

    /// Arbiters have no keys, learners serve no hashes, and shadows compare their data themselves.
    pub(crate) fn can_hash(&self) -> bool {
        matches!(self.kind, Kind::Voter | Kind::Observer)
    }

    /// A retcd member reports these. Those of other members are on their command line, if at all.
    pub(crate) fn host_settings(&self) -> Option<&HostSettings> {
        self.host.as_ref().or_else(|| self.seen.settings.as_ref().ok()?.host())
    }

    /// Whether its command line enables a boolean flag.
    pub(crate) fn has_flag(&self, flag: &str) -> bool {
        self.setting(flag).is_some_and(|value| value.starts_with(['1', 't', 'T']))
    }

    pub fn metric(&self, name: &str) -> Option<i64> {
        self.seen.metrics.as_ref().ok()?.integer(name)
    }

    pub fn setting(&self, flag: &str) -> Option<&str> {
        self.seen.settings.as_ref().ok()?.get(flag)
    }

    pub fn has_leader(&self) -> Option<bool> {
        self.status().map(|status| status.leader != 0).or(self.seen.has_leader)
    }

    /// For a member without a report: whether its URLs or flags show that it has no peer mTLS.
    pub fn shows_open_peer_port(&self) -> bool {
        let is_plain = |url: &String| url.to_ascii_lowercase().starts_with("http://");
        let is_automatic =
            self.has_flag("peer-auto-tls") && self.setting("peer-cert-file").is_none();
        self.has_open_peer_port.is_none()
            && (is_automatic || self.member.peer_ur_ls.iter().any(is_plain))
    }

    pub(crate) fn is_shadow(&self) -> bool {
        self.kind == Kind::Shadow
    }

    pub fn conditions(&self) -> impl Iterator<Item = &Condition> {
        self.conditions.iter().flatten()
    }

    pub(crate) fn condition(&self, code: Code) -> Option<&Condition> {
        // A code of a later release would be read as `Other`.
        self.conditions().find(|it| it.code == i32::from(code))
    }

    pub(crate) fn has(&self, code: Code) -> bool {
        self.condition(code).is_some()
    }

    pub(crate) fn is_installing(&self) -> bool {
        self.condition(Code::Lagging).is_some_and(|it| it.evidence == crate::condition::INSTALLING)
    }

    pub(crate) fn reaches(&self, other: &MemberFacts) -> Option<bool> {
        let lists = |from: &MemberFacts, to: &MemberFacts| {
            Some(from.reached_peers.as_ref().ok()?.contains(&to.id()))
        };
        // etcd keeps a connected peer inactive if a request to its old address has failed late.
        let is_confirmed = !self.is_retcd && lists(other, self) == Some(true);
        let by_peers = || lists(self, other).map(|is_listed| is_listed || is_confirmed);
        (self.id() == other.id()).then_some(true).or_else(by_peers)
    }

    /// Whether two members have the same peer URL, as during a self-repair.
    pub(crate) fn shares_host_with(&self, other: &MemberFacts) -> bool {
        let urls = &other.member.peer_ur_ls;
        let is_shared = |url: &String| urls.iter().any(|it| it.eq_ignore_ascii_case(url));
        self.id() != other.id() && self.member.peer_ur_ls.iter().any(is_shared)
    }

    /// The endpoint at which it has answered, or else its client URL.
    pub(crate) fn endpoint(&self) -> &str {
        let mut urls = std::iter::once(&self.seen.endpoint).chain(&self.member.client_ur_ls);
        urls.find(|url| !url.is_empty()).map_or("", String::as_str)
    }

    /// Why it has not given its status.
    pub(crate) fn absence(&self) -> String {
        self.seen.status.as_ref().err().map_or_default(ToString::to_string)
    }
}

pub(crate) fn names<'a>(members: impl IntoIterator<Item = &'a MemberFacts>) -> String {
    members.into_iter().map(|it| it.name.as_str()).collect::<Vec<_>>().join(", ")
}

pub(crate) fn size(bytes: i64) -> String {
    retcd_go_format::size::format(bytes.try_into().unwrap_or(0))
}

impl Observation {
    pub fn missing(reason: &Missing) -> Self {
        Observation {
            endpoint: String::new(),
            status: Err(reason.clone()),
            list: Err(reason.clone()),
            has_leader: None,
            serves_reads: Err(reason.clone()),
            metrics: Err(reason.clone()),
            settings: Err(reason.clone()),
            clock_offset: Err(reason.clone()),
        }
    }
}

/// The part of a member list that decides quorums and connections, in a comparable form.
pub(crate) fn configuration(list: &[Member]) -> BTreeMap<u64, (bool, Vec<String>)> {
    let entry = |member: &Member| {
        let mut urls = member.peer_ur_ls.clone();
        urls.sort();
        (member.id, (member.is_learner, urls))
    };
    list.iter().map(entry).collect()
}
