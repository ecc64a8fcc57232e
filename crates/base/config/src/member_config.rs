//! The configuration of a member: every value in its type, defaults filled in.

use std::path::{Path, PathBuf};
use std::time::Duration;

use retcd_net::{InitialCluster, UrlList};
use retcd_tokens::AuthToken;

use super::allow_list::AllowList;
use super::error::Error;
use super::feature_gates::FeatureGates;
use super::host;
use super::joining::Joining;
use super::memory_plan::MemorySettings;
use super::protection::{AccessLog, Encryption};
use super::security::Security;
use super::settings::Settings;
use super::warnings::Warning;
use crate::logging;

/// Everything that can be configured. Zero values that stand for defaults are replaced.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "each one is a flag of its own")]
pub struct Config {
    pub name: String,
    pub data_dir: PathBuf,
    /// None: `<data_dir>/member/wal`.
    pub wal_dir: Option<PathBuf>,
    pub unsafe_no_fsync: bool,
    /// Keep in RAM what is in use.
    pub memory_mlock: bool,

    pub listen_peer_urls: UrlList,
    /// gRPC, and HTTP unless there are URLs for that alone.
    pub listen_client_urls: UrlList,
    pub listen_client_http_urls: UrlList,
    pub listen_metrics_urls: UrlList,
    pub initial_advertise_peer_urls: UrlList,
    pub advertise_client_urls: UrlList,
    pub socket_options: retcd_net::listener::Options,
    /// TLS on URLs for clients and metrics.
    pub client_security: Security,
    pub peer_security: Security,
    /// Life of certificates that are made here.
    pub self_signed_years: u32,

    /// Matters only before there is a WAL, as the next two; see [`Config::check_first_start`].
    pub initial_cluster: InitialCluster,
    pub initial_cluster_token: String,
    /// False: the member joins a running one.
    pub is_new_cluster: bool,
    pub force_new_cluster: bool,
    /// How the members of a new cluster are found; none: `initial_cluster` lists them. Otherwise that holds this member only.
    pub discovery: Option<Discovery>,
    pub joining: Joining,
    pub access_log: Option<AccessLog>,
    pub encryption: Encryption,
    /// A directory around the data directory that must not have data of etcd or of another member.
    pub exclusive_dir: Option<PathBuf>,
    /// The member keeps the cluster version and the feature level from rising.
    pub holds_cluster_version: bool,
    /// The member list, the status and lease renewals need no login.
    pub allows_legacy_access: bool,
    /// It votes and holds no keys.
    pub is_arbiter: bool,
    /// How much of the newest log an arbiter keeps.
    pub arbiter_log_bytes: u64,
    pub leader_priority: u32,
    pub strict_reconfig_check: bool,
    pub max_learners: u64,
    /// How often the leader looks whether a downgrade has finished; none: never.
    pub downgrade_check_time: Option<Duration>,
    /// How often the leader compares all data of the members.
    pub corrupt_check_time: Option<Duration>,
    /// Whether a member periodically compares its own data with the voters'.
    pub compares_periodically: bool,
    /// How often the hashes of compactions are compared.
    pub compact_hash_check_time: Duration,

    /// One tick of Raft.
    pub heartbeat_interval: Duration,
    pub election_timeout: Duration,
    pub initial_election_tick_advance: bool,
    pub pre_vote: bool,
    /// How long another member may be silent, and may take no data.
    pub raft_read_timeout: Duration,
    pub raft_write_timeout: Duration,
    /// Applied entries between Raft snapshots on disk.
    pub snapshot_count: u64,
    /// Entries kept in memory behind a snapshot, for slow followers.
    pub snapshot_catchup_entries: u64,
    /// Files to keep; 0 keeps all.
    pub max_snapshots: u64,
    pub max_wals: u64,

    /// Limit of the backend's size; none: no limit.
    pub quota_backend_bytes: Option<u64>,
    /// Longer than etcd's 100 ms by default: the WAL is the durability, and no request waits for the backend.
    pub backend_batch_interval: Duration,
    pub backend_batch_limit: u64,
    /// Defragment at start when this much can be freed, in bytes; none: never.
    pub bootstrap_defrag_threshold_bytes: Option<u64>,
    pub auto_compaction: AutoCompaction,
    pub compaction_batch_limit: u64,
    pub compaction_sleep_interval: Duration,

    pub max_txn_ops: usize,
    /// Largest proposal; a gRPC message may be [`Config::max_receive_bytes`] long.
    pub max_request_bytes: usize,
    pub max_concurrent_streams: u32,
    pub keepalive: Keepalive,
    pub watch_progress_notify_interval: Duration,
    pub enable_grpc_gateway: bool,
    /// Origins whose pages may read answers.
    pub cors: AllowList,
    /// Names of this member that are accepted in requests over plain HTTP.
    pub host_whitelist: AllowList,
    /// Profiles over HTTP; on with log level debug too.
    pub enable_pprof: bool,

    /// 4 to 31.
    pub bcrypt_cost: u32,
    /// The kind of tokens that authenticate clients.
    pub auth_token: AuthToken,
    /// Life of a simple token; using it renews it.
    pub auth_token_ttl: Duration,
    /// The users that the member creates if authentication is off. With it the member never serves without authentication.
    pub auth_file: Option<PathBuf>,

    pub feature_gates: FeatureGates,
    /// Latency histograms per gRPC method (`--metrics=extensive`).
    pub extensive_metrics: bool,
    pub log: logging::Settings,
    /// None: no spans are kept.
    pub tracing: Option<DistributedTracing>,
    pub warning_apply_duration: Duration,
    pub warning_unary_request_duration: Duration,

    pub backup: Option<Backup>,
    /// How long there must be room before the alarm NOSPACE ends; `None` for never.
    pub auto_disarm_after: Option<Duration>,
    /// Whether the member replaces itself when its files are damaged.
    pub self_heal: bool,
    /// See [`compresses_values`](Self::compresses_values).
    pub compress_values: bool,
    /// The pages under `/console/`.
    pub console: crate::console::Settings,

    /// See [`Config::memory`].
    pub(super) memory_limit_bytes: u64,
    pub(super) value_cache_bytes: u64,
    pub(super) request_memory_bytes: u64,
    /// See [`Config::client_threads`].
    pub(super) client_threads: u64,

    /// Found while reading; see [`Config::log_warnings`].
    pub warnings: Vec<Warning>,
}

/// A continuous backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// A directory or a URL.
    pub location: String,
    pub key_file: Option<PathBuf>,
    /// Between two copies of the database.
    pub copy_interval: Duration,
    pub max_age: Duration,
    /// 0 for any number.
    pub max_copies: usize,
}

/// When history is compacted automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AutoCompaction {
    Off,
    /// Keep what is younger.
    Periodic(Duration),
    /// Keep this many revisions.
    Revision(i64),
}

/// How the members of a new cluster find each other.
#[derive(Debug, Clone)]
pub enum Discovery {
    /// Another etcd cluster.
    Registry(Box<Registry>),
    /// SRV records of a domain.
    Dns { domain: String, service_name: String },
}

/// An etcd cluster that keeps lists of members of other clusters.
#[derive(Debug, Clone)]
pub struct Registry {
    /// Names the list, and stands for the cluster's token.
    pub token: String,
    /// At least one.
    pub endpoints: Vec<RegistryEndpoint>,
    /// For endpoints with TLS.
    pub tls: retcd_net::tls::Settings,
    /// Accept any certificate of the endpoints.
    pub skips_verification: bool,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
    /// How often the connection is checked; none: never.
    pub keepalive_time: Option<Duration>,
    pub keepalive_timeout: Duration,
    pub user: Option<User>,
}

/// A member of such a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryEndpoint {
    /// `host:port`
    pub authority: String,
    pub is_encrypted: bool,
}

/// Credentials.
#[derive(Clone)]
pub struct User {
    pub name: String,
    pub password: String,
}

impl User {
    /// Reads `name:password` from one flag, or the name and the password from two.
    pub(super) fn read(settings: &Settings, user_flag: &str, password_flag: &str) -> Option<Self> {
        let (user, password) = (settings.text(user_flag), settings.text(password_flag));
        if user.is_empty() {
            return None;
        }
        let (name, password) = match user.split_once(':') {
            Some((name, in_user)) if password.is_empty() => (name.to_owned(), in_user.to_owned()),
            _ => (user, password),
        };
        Some(User { name, password })
    }
}

/// Without the password.
impl std::fmt::Debug for User {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("User").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Where spans go, under which name, and how many of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DistributedTracing {
    /// `host:port` of a collector that speaks OTLP over gRPC, in plain text.
    pub address: String,
    pub service_name: String,
    pub instance_id: Option<String>,
    /// The share of calls that are traced, among those whose caller has not decided it.
    pub samples_per_million: u32,
}

/// HTTP/2 pings on client connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keepalive {
    /// How often the server pings; none: never.
    pub interval: Option<Duration>,
    /// How long it waits for the answer.
    pub timeout: Duration,
}

impl Config {
    /// The peer URLs that the flags name, of this member and of others.
    pub fn known_peer_urls(&self) -> Vec<String> {
        let initial = self.initial_cluster.members().filter(|(name, _)| *name != self.name);
        let lists = initial.map(|(_, urls)| urls).chain([&self.initial_advertise_peer_urls]);
        let joined = self.joining.urls.iter().map(ToString::to_string);
        lists.flat_map(UrlList::to_strings).chain(joined).collect()
    }

    /// Whether a large database is compressed. A small quota is meant to limit the data, and does so as in etcd.
    pub fn compresses_values(&self) -> bool {
        const QUOTA_BYTES_MIN: u64 = 256 << 20;
        self.compress_values
            && self.quota_backend_bytes.is_none_or(|quota| quota >= QUOTA_BYTES_MIN)
    }

    /// Whether the member is replaced when its files are damaged. Started again with the same flags, a forced new cluster would
    /// remove members that were added since. A shadow never does: its files are the evidence of what went wrong.
    pub fn heals_itself(&self) -> bool {
        self.self_heal && !self.force_new_cluster && !self.joining.is_shadow
    }

    /// Messages from clients may be longer than a proposal by this much: room for what wraps it.
    const RECEIVE_OVERHEAD: usize = 512 * 1024;

    /// Limit of one gRPC message from a client.
    pub fn max_receive_bytes(&self) -> usize {
        self.max_request_bytes + Self::RECEIVE_OVERHEAD
    }

    /// How long a request may take inside of the server.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }

    /// How long a connection to another member, or a short request on a new one, may take: etcd's dial timeout. With TLS such a
    /// request needs up to five round trips, and the election timeout is meant to be at least ten.
    pub fn peer_timeout(&self) -> Duration {
        Duration::from_secs(1) + self.election_timeout
    }

    /// Ticks without a leader before an election; at least 5.
    pub fn election_ticks(&self) -> usize {
        let ticks = self.election_timeout.as_millis() / self.heartbeat_interval.as_millis();
        usize::try_from(ticks).expect("the election timeout is below 50 s and a tick at least 1 ms")
    }

    pub fn learners_max(&self) -> usize {
        usize::try_from(self.max_learners).unwrap_or(usize::MAX)
    }

    pub fn member_dir(&self) -> PathBuf {
        self.data_dir.join(if self.is_arbiter { "arbiter" } else { "member" })
    }

    /// The settings from which the member's memory is planned.
    pub fn memory(&self) -> MemorySettings {
        MemorySettings {
            limit_bytes: self.memory_limit_bytes,
            cache_bytes: self.value_cache_bytes,
            request_bytes: self.request_memory_bytes,
            message_bytes: self.max_receive_bytes() as u64,
        }
    }

    /// Threads that serve clients: one per core, but from four cores up one core is left for consensus and disk.
    /// A small memory limit lowers the number.
    pub fn client_threads(&self) -> usize {
        match usize::try_from(self.client_threads).unwrap_or(usize::MAX) {
            0 if self.is_arbiter => 1,
            0 => host::client_threads().min(self.memory().client_threads_max()),
            threads => threads,
        }
    }

    /// Checks what only matters before there is a WAL: the member stands in the initial cluster, and if that is new, with
    /// the URLs that it advertises. A running cluster has learnt its URLs before.
    ///
    /// # Errors
    /// In etcd's words.
    pub fn check_first_start(&self) -> Result<(), Error> {
        if self.is_new_cluster {
            self.initial_cluster.check(&self.name, &self.initial_advertise_peer_urls)?;
        } else {
            self.initial_cluster.check_member(&self.name)?;
        }
        Ok(())
    }

    /// The configuration file that the settings come from. Only a whole process can have one.
    pub fn file(&self) -> Option<&Path> {
        self.warnings.iter().find_map(|warning| {
            if let Warning::FileLoaded(path) = warning { Some(path.as_path()) } else { None }
        })
    }

    /// Logs the warnings that reading the configuration has left.
    pub fn log_warnings(&self) {
        for warning in &self.warnings {
            warning.log();
        }
    }
}
