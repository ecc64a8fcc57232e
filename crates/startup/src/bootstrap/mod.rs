//! Bootstrap: opens or creates the log, and builds the Raft node of a new, joining or restarted member.
//!
//! If there is a log, the ids come from it and the `--initial-*` flags are ignored. Without one,
//! `--initial-cluster-state` decides:
//! - **new**: the ids are computed from the peer URLs and the cluster token, equally on all members; the first entries
//!   add the members, so that replay needs no special case;
//! - **existing**: a running cluster has added this member before. Another member returns the member list; this member
//!   finds its id by its peer URLs, and gets everything else from the leader.
//!
//! With `--join` none of these flags counts: [`replacement`](crate::replacement) joins a cluster or bootstraps one.
//!
//! `--force-new-cluster` restarts with this member only: it drops uncommitted entries and adds some that remove all
//! others.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use prost::Message;
use retcd_api::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use retcd_api::{etcdserverpb, walpb};
use retcd_config::{Config, Discovery, InitialCluster};
use retcd_consensus::{FirstMember, InitialState};
use retcd_net::{Bound, DNS_TIMEOUT, Dialer, UrlList, are_same};
use retcd_peer::Ids;
use retcd_peer::client::{Client, Membership};
use retcd_peer::joining::{self, WaitingHost};
use retcd_ports::listeners::{ClientListener, TlsMode};
use retcd_replica::start;
use retcd_state_machine::StateMachine;
use retcd_state_machine::backend::Failure;
use retcd_state_machine::cluster::{self, Member, MemberKind};
use retcd_storage::data_dir::{DataDir, Layout, has_member_files, is_bbolt};
use retcd_storage::encryption::Keys;
use retcd_storage::fs::{Fs, RealFs};
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal::{self, EntryRef, Wal};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::lifeline::{Cancelled, Lifeline};
use crate::member_profile::MemberProfile;
use crate::storage_thread::applied_index;
use crate::{discovery, etcd_members};

/// Why a member cannot start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Wal(#[from] wal::Error),
    #[error(transparent)]
    Failure(#[from] Failure),
    #[error(transparent)]
    Log(#[from] start::Error),
    #[error(
        "the log in {} was written by member {found_member:x} of cluster {found_cluster:x}, but its first entries are missing and \
         this configuration makes member {member:x} of cluster {cluster:x}",
        dir.display()
    )]
    OtherMember { dir: PathBuf, found_member: u64, found_cluster: u64, member: u64, cluster: u64 },
    #[error("the log in {} does not tell which member wrote it: {source}", dir.display())]
    Metadata { dir: PathBuf, source: prost::DecodeError },
    #[error("the log in {} is missing, but the database {} exists", dir.display(), database.display())]
    LogMissing { dir: PathBuf, database: PathBuf },
    #[error(
        "the log and the database are missing, but {} has files of an earlier member: replace the member or restore its files, or empty \
         the data directory to bootstrap a new cluster",
        .0.display()
    )]
    Leftovers(PathBuf),
    #[error("listen for peers: {0}")]
    Listen(#[source] std::io::Error),
    #[error(transparent)]
    Cancelled(#[from] Cancelled),
    #[error(transparent)]
    Raft(#[from] retcd_consensus::Error),
    #[error(transparent)]
    Config(#[from] retcd_config::Error),
    #[error(transparent)]
    InitialCluster(#[from] retcd_net::initial_cluster::Error),
    #[error(transparent)]
    Discovery(#[from] discovery::Error),
    #[error(
        "adjusted commit index {commit} exceeds the last WAL entry index {last}: the log has lost entries that the database \
         contains. `etcdutl recover` creates a new cluster from this data directory and those of other members"
    )]
    DatabaseAhead { commit: u64, last: u64 },
    #[error("member {0:x} has already been bootstrapped")]
    AlreadyBootstrapped(u64),
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs"
    )]
    NoAnswer,
    #[error(
        "an arbiter cannot be the only member of a cluster: name the others with --join or --initial-cluster"
    )]
    OnlyArbiter,
    #[error(
        "the cluster has added this member as kind {added:?}, but the flags ask for kind {wanted:?}"
    )]
    OtherKind { added: &'static str, wanted: &'static str },
    #[error(
        "this host has no data, and --cluster-id forbids it to bootstrap a cluster: name the members with --join, or restore the data"
    )]
    Pinned,
    #[error(
        "--cluster-id is {pinned:x} (decimal {pinned}), but this member belongs to cluster {found:x} (decimal {found}); a restored or recovered cluster has a new ID"
    )]
    NotPinnedCluster { pinned: u64, found: u64 },
    #[error(transparent)]
    Conversion(#[from] retcd_conversion::Error),
    #[error(
        "the member at {url} runs etcd {version}, which cannot apply retcd's entries. Stop all members before you start retcd on their \
         data directories, upgrade them to etcd 3.5 first, or migrate with `etcdctl snapshot save` and `etcdutl snapshot restore`"
    )]
    OldMember { url: String, version: String },
    #[error("error validating peerURLs {urls}: {reason}")]
    OtherCluster { urls: String, reason: String },
}

impl Error {
    /// Whether the error means that files are damaged.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Error::Wal(error) | Error::Log(start::Error::Wal(error)) => error.is_damage(),
            Error::Log(start::Error::Snapshot(error)) => {
                matches!(error, retcd_storage::snapshot::Error::Damaged { .. })
            }
            Error::Failure(failure) => failure.is_damage,
            Error::Metadata { .. }
            | Error::LogMissing { .. }
            | Error::Raft(retcd_consensus::Error::InvalidState(_)) => true,
            _ => false,
        }
    }
}

/// The result of [`boot`]: a member's state before its threads start.
pub(crate) struct Boot {
    pub(crate) ids: Ids,
    pub(crate) wal: Wal,
    pub(crate) machine: StateMachine,
    pub(crate) raft: retcd_consensus::Node,
    pub(crate) snapshots: Snapshots,
    /// The index of the newest snapshot that is recorded in the WAL.
    pub(crate) snapshot_index: u64,
    /// The size of the WAL entries after that snapshot.
    pub(crate) log_bytes: u64,
    pub(crate) is_new: bool,
    /// Members of the cluster that the log does not contain yet.
    pub(crate) peers: Vec<Member>,
}

/// The open log, and Raft's initial state.
struct Start {
    ids: Ids,
    wal: Wal,
    initial: InitialState,
    /// The newest snapshot that is recorded in the WAL; the default value if there is none.
    snapshot: walpb::Snapshot,
    /// The size of the WAL entries after that snapshot.
    log_bytes: u64,
    is_new: bool,
    peers: Vec<Member>,
}

impl Start {
    /// The state of a new member with an empty log.
    fn empty(ids: Ids, wal: Wal, peers: Vec<Member>) -> Self {
        Start {
            ids,
            wal,
            initial: InitialState::default(),
            snapshot: walpb::Snapshot::default(),
            log_bytes: 0,
            is_new: true,
            peers,
        }
    }
}

/// How the member uses its disk.
#[derive(Debug, Clone)]
pub struct Files {
    /// The file system for the WAL and the snapshot files.
    pub log: Arc<dyn Fs>,
    /// The maximum size of a WAL segment. Each segment is zero-filled before use, which takes time and disk space.
    pub segment_bytes_max: u64,
    /// The size of the database's memory map.
    pub map_bytes: usize,
    /// Whether to wait for a locked data directory instead of failing.
    pub waits_for_lock: bool,
}

/// For a member that has the process to itself.
impl Default for Files {
    fn default() -> Self {
        Files {
            log: Arc::new(RealFs),
            segment_bytes_max: wal::SEGMENT_BYTES,
            map_bytes: retcd_storage::backend::Options::default().map_bytes,
            waits_for_lock: true,
        }
    }
}

/// What a start needs besides the configuration.
pub(crate) struct StartContext<'a> {
    pub(crate) keys: &'a Keys,
    pub(crate) profile: &'a MemberProfile,
    pub(crate) runtime: &'a Runtime,
    pub(crate) dialer: &'a Dialer,
    pub(crate) listeners: &'a [(Bound, TlsMode)],
    pub(crate) client_listeners: &'a [ClientListener],
    pub(crate) files: &'a Files,
    pub(crate) lifeline: &'a Lifeline,
}

impl StartContext<'_> {
    /// Runs a task that waits for other members, unless the start is cancelled first.
    pub(crate) fn block_on<T, E: From<Cancelled>>(
        &self,
        task: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        self.lifeline.block_on(self.runtime, task)
    }

    /// Responds on the peer ports that this host is not a member yet, until the returned tasks are dropped.
    pub(crate) fn serve_as(
        &self,
        host: Option<&WaitingHost>,
        config: &Config,
    ) -> std::io::Result<JoinSet<()>> {
        let mut answers = JoinSet::new();
        for (bound, tls_mode) in self.listeners {
            let (host, limit) = (host.cloned(), config.request_timeout());
            answers.spawn(joining::serve_as(host, bound.lend()?, tls_mode.clone(), limit));
        }
        Ok(answers)
    }

    fn refuse_old_members(&self, members: &[Member], config: &Config) -> Result<(), Error> {
        self.block_on(refuse_old_members(members, config, self.dialer))
    }

    fn log_options(&self) -> wal::Options {
        let segment_bytes = self.profile.segment_bytes.min(self.files.segment_bytes_max);
        wal::Options { segment_bytes, keys: self.keys.clone(), ..wal::Options::default() }
    }
}

/// Opens or creates the log, opens the state machine, and builds the Raft node.
///
/// `open` opens the state machine, which must have applied at least the given snapshot, and belongs to the given log.
///
/// `joined` is set if this member was just added to a running cluster.
pub(crate) fn boot(
    config: &Config,
    data_dir: &DataDir,
    open: impl FnOnce(&walpb::Snapshot, &InitialState) -> Result<StateMachine, Failure>,
    context: &StartContext<'_>,
    joined: Option<Joined>,
) -> Result<Boot, Error> {
    let fs = context.files.log.clone();
    let dir = data_dir.layout().wal_dir();
    let snapshots =
        Snapshots::new(fs.clone(), &data_dir.layout().snap_dir()).with_keys(context.keys.clone());
    let is_initialized = wal::exists(fs.as_ref(), &dir);
    config.log_start(is_initialized);
    // A member creates its log before its database. A new log would hide the loss, from this member and from `etcdutl recover`.
    // Only etcd creates its database first.
    let database = data_dir.layout().backend_path();
    if !is_initialized && database.exists() && !is_bbolt(&database).unwrap_or(false) {
        return Err(Error::LogMissing { dir, database });
    }
    let start = if is_initialized {
        restart(config, data_dir.layout(), &snapshots, context, joined)?
    } else if let Some(joined) = joined {
        join(config, &dir, joined, context)?
    } else {
        let snap_dir = data_dir.layout().snap_dir();
        if config.is_new_cluster && !database.exists() && has_member_files(&snap_dir) {
            return Err(Error::Leftovers(snap_dir));
        }
        let config = context.block_on(with_members(config))?;
        first_start(&config, &dir, context)?
    };
    let Start { ids, wal, initial, snapshot, log_bytes, is_new, peers } = start;
    let machine = open(&snapshot, &initial)?;
    let snapshot_index = snapshot.index;
    let mut raft_config =
        retcd_consensus::Config::new(ids.member, ids.member ^ u64::from(std::process::id()));
    raft_config.election_ticks = config.election_ticks();
    raft_config.pre_vote = config.pre_vote;
    raft_config.is_arbiter = !context.profile.holds_keys;
    raft_config.priority = config.leader_priority;
    let raft = start::start_raft(&raft_config, initial, &machine)?;
    Ok(Boot { ids, wal, machine, raft, snapshots, snapshot_index, log_bytes, is_new, peers })
}

/// The configuration with all members of the initial cluster, by `--initial-cluster` or by discovery.
async fn with_members(config: &Config) -> Result<Cow<'_, Config>, Error> {
    let found = match &config.discovery {
        None => {
            config.check_first_start()?;
            return Ok(Cow::Borrowed(config));
        }
        Some(Discovery::Registry(_)) if !config.is_new_cluster => {
            return Err(discovery::Error::ExistingCluster.into());
        }
        Some(Discovery::Registry(registry)) => {
            config.check_first_start()?;
            let own = FirstMembers::of(config).ids.member;
            let own_text = config.initial_cluster.to_string();
            let joined = discovery::registry::join(registry, own, &own_text).await;
            joined.map_err(discovery::Error::from)?
        }
        Some(Discovery::Dns { domain, service_name }) => {
            let advertised = &config.initial_advertise_peer_urls;
            let found =
                retcd_net::discovery::find(domain, service_name, &config.name, advertised).await;
            found.map_err(discovery::Error::from)?
        }
    };
    let mut config = config.clone();
    config.initial_cluster = InitialCluster::parse(&found)?;
    // Discovery must have found this member.
    config.check_first_start()?;
    Ok(Cow::Owned(config))
}

/// Creates the log of a new member.
fn first_start(config: &Config, dir: &Path, context: &StartContext<'_>) -> Result<Start, Error> {
    if config.is_new_cluster {
        if config.joining.is_pinned {
            return Err(Error::Pinned);
        }
        let first = FirstMembers::of(config);
        if !context.profile.holds_keys && first.members.len() == 1 {
            return Err(Error::OnlyArbiter);
        }
        context.block_on(first.check_not_bootstrapped(config, context))?;
        let mut wal = create_log(dir, first.ids, context)?;
        let initial = first.write(&mut wal)?;
        let (ids, peers) = (first.ids, first.members);
        return Ok(Start { initial, ..Start::empty(ids, wal, peers) });
    }
    let (ids, peers) = context.block_on(find_running_cluster(config, context))?;
    join(config, dir, Joined { ids, members: peers }, context)
}

/// A member that others have added to their cluster.
pub(crate) struct Joined {
    pub(crate) ids: Ids,
    /// All members of the cluster, including this member.
    pub(crate) members: Vec<Member>,
}

/// Creates the empty log of a joining member, which gets all data from the cluster.
fn join(
    config: &Config,
    dir: &Path,
    joined: Joined,
    context: &StartContext<'_>,
) -> Result<Start, Error> {
    let Joined { ids, members } = joined;
    check_pin(config, ids.cluster)?;
    context.refuse_old_members(&members, config)?;
    Ok(Start::empty(ids, create_log(dir, ids, context)?, members))
}

/// Fails if one of these members answers as etcd 3.4 or older.
pub(crate) async fn refuse_old_members(
    members: &[Member],
    config: &Config,
    dialer: &Dialer,
) -> Result<(), Error> {
    let old = etcd_members::find_old(members, config, dialer).await;
    old.map_or(Ok(()), |(url, version)| Err(Error::OldMember { url, version }))
}

/// The member and the cluster that wrote the log in `dir`.
pub(crate) fn ids_of(log: &wal::Replayed, dir: &Path) -> Result<Ids, Error> {
    let metadata = etcdserverpb::Metadata::decode(log.metadata.clone())
        .map_err(|source| Error::Metadata { dir: dir.to_owned(), source })?;
    Ok(Ids { member: metadata.node_id, cluster: metadata.cluster_id })
}

pub(crate) fn check_pin(config: &Config, found: u64) -> Result<(), Error> {
    let other = config.joining.cluster_id.filter(|pinned| *pinned != found);
    other.map_or(Ok(()), |pinned| Err(Error::NotPinnedCluster { pinned, found }))
}

fn create_log(dir: &Path, ids: Ids, context: &StartContext<'_>) -> Result<Wal, wal::Error> {
    let metadata = etcdserverpb::Metadata { node_id: ids.member, cluster_id: ids.cluster };
    let fs = context.files.log.clone();
    Wal::create(fs, dir, &metadata.encode_to_vec(), context.log_options())
}

/// Restarts from the log.
fn restart(
    config: &Config,
    layout: &Layout,
    snapshots: &Snapshots,
    context: &StartContext<'_>,
    joined: Option<Joined>,
) -> Result<Start, Error> {
    let (fs, dir) = (context.files.log.clone(), &*layout.wal_dir());
    let old_members = retcd_conversion::check_data_dir(layout, context.keys)?;
    if !config.force_new_cluster {
        context.refuse_old_members(&old_members, config)?;
    }
    let applied = applied_index(layout, context.keys);
    // `--force-new-cluster` needs all entries to find the members that it must remove.
    let forgotten = if config.force_new_cluster { 0 } else { applied };
    let options = wal::Options { applied_index: forgotten, ..context.log_options() };
    let (from, mut wal, replayed) = start::open_log(fs, dir, snapshots, applied, options)?;
    let ids = ids_of(&replayed, dir)?;
    check_pin(config, ids.cluster)?;
    if from.index == 0 && replayed.entries.is_empty() {
        // The last start was interrupted between the creation of the log and its first entries.
        if let Some(Joined { members, .. }) = joined.filter(|joined| joined.ids == ids) {
            return Ok(Start::empty(ids, wal, members));
        }
        return restart_empty(config, dir, ids, wal, context);
    }
    let log_bytes = replayed.data_bytes;
    let mut initial = start::initial_state(&from, replayed);
    if config.force_new_cluster {
        let database = Database::read(&layout.backend_path(), context.keys)?;
        force_new_cluster(&mut wal, &mut initial, ids.member, &database)?;
    }
    let peers = Vec::new();
    Ok(Start { ids, wal, initial, snapshot: from, log_bytes, is_new: false, peers })
}

fn restart_empty(
    config: &Config,
    dir: &Path,
    found: Ids,
    mut wal: Wal,
    context: &StartContext<'_>,
) -> Result<Start, Error> {
    let config = &*context.block_on(with_members(config))?;
    let first = FirstMembers::of(config);
    let (ids, peers) = if config.is_new_cluster {
        (first.ids, first.members.clone())
    } else {
        context.block_on(find_running_cluster(config, context))?
    };
    if ids != found {
        return Err(Error::OtherMember {
            dir: dir.to_owned(),
            found_member: found.member,
            found_cluster: found.cluster,
            member: ids.member,
            cluster: ids.cluster,
        });
    }
    let initial =
        if config.is_new_cluster { first.write(&mut wal)? } else { InitialState::default() };
    Ok(Start { initial, ..Start::empty(ids, wal, peers) })
}

/// The members of a new cluster, this one among them.
struct FirstMembers {
    members: Vec<Member>,
    ids: Ids,
}

impl FirstMembers {
    fn of(config: &Config) -> Self {
        let named = config.initial_cluster.members().map(|(name, urls)| (name, urls.to_strings()));
        let members = cluster::first_members(named, &config.initial_cluster_token);
        let own = members.iter().find(|member| member.name == config.name);
        let ids = Ids {
            member: own.map_or(0, |member| member.id),
            cluster: cluster::cluster_id(&members),
        };
        FirstMembers { members, ids }
    }

    /// Writes the first entries, durably. They are the same on all members.
    fn write(&self, wal: &mut Wal) -> Result<InitialState, Error> {
        let first =
            |member: &Member| FirstMember { id: member.id, context: member.to_json().into() };
        let initial = InitialState::bootstrap(self.members.iter().map(first).collect());
        wal.append(Some(&initial.hard_state), initial.entries.iter().map(EntryRef::from))?;
        wal.flush(true)?;
        Ok(initial)
    }

    /// Fails if the cluster knows this member as started: a member that has lost its data directory must not vote again.
    async fn check_not_bootstrapped(
        &self,
        config: &Config,
        context: &StartContext<'_>,
    ) -> Result<(), Error> {
        // The members of a new cluster query each other concurrently. Respond meanwhile, or they would all wait for the timeout.
        let _answers = context.serve_as(None, config).map_err(Error::Listen)?;
        let Some(running) = next_members(&mut request_members(config, context.dialer)).await else {
            return Ok(());
        };
        let known = running.members.iter().find(|member| member.id == self.ids.member);
        match known {
            Some(member) if member.is_published() => Err(Error::AlreadyBootstrapped(member.id)),
            _ => Ok(()),
        }
    }
}

/// Requests the member list from the other members of `--initial-cluster`, and finds this member in it.
///
/// A lagging member may not list this member yet, or may still list its predecessor. So the first response is final only if it
/// lists this member as unstarted.
async fn find_running_cluster(
    config: &Config,
    context: &StartContext<'_>,
) -> Result<(Ids, Vec<Member>), Error> {
    let mut requests = request_members(config, context.dialer);
    let mut best = Err(Error::NoAnswer);
    while let Some(running) = next_members(&mut requests).await {
        match find_own_member(config, context.profile.kind, running) {
            Ok((ids, members))
                if members.iter().any(|it| it.id == ids.member && !it.is_published()) =>
            {
                return Ok((ids, members));
            }
            found if best.is_err() => best = found,
            _ => {}
        }
    }
    best
}

fn find_own_member(
    config: &Config,
    kind: MemberKind,
    running: Membership,
) -> Result<(Ids, Vec<Member>), Error> {
    let Membership { cluster_id, members } = running;
    let other = |reason: String| Error::OtherCluster {
        urls: members
            .iter()
            .flat_map(|member| &member.peer_urls)
            .cloned()
            .collect::<Vec<_>>()
            .join(","),
        reason,
    };
    if members.len() != config.initial_cluster.len() {
        return Err(other("member count is unequal".to_owned()));
    }
    let mut own = None;
    let deadline = Instant::now() + DNS_TIMEOUT;
    for (name, urls) in config.initial_cluster.members() {
        let has_these = |member: &&Member| {
            let theirs = UrlList::parse(&member.peer_urls.join(","));
            theirs.is_ok_and(|theirs| are_same(&theirs, urls, deadline).unwrap_or(false))
        };
        let known = members.iter().find(has_these);
        let known = known
            .ok_or_else(|| other(format!("unmatched member while checking PeerURLs ({urls})")))?;
        if name == config.name {
            check_kind(known.kind, kind)?;
            own = Some(known.id);
        }
    }
    let member = own.ok_or_else(|| other(format!("couldn't find local name {:?}", config.name)))?;
    Ok((Ids { member, cluster: cluster_id }, members))
}

/// Checks the flags against the kind the cluster added. An observer needs no flag, and any voter may be started as an arbiter.
fn check_kind(added: MemberKind, wanted: MemberKind) -> Result<(), Error> {
    match (added, wanted) {
        (MemberKind::Full | MemberKind::Arbiter, MemberKind::Observer)
        | (MemberKind::Observer, MemberKind::Arbiter)
        | (MemberKind::Arbiter, MemberKind::Full) => {
            Err(Error::OtherKind { added: added.name(), wanted: wanted.name() })
        }
        _ => Ok(()),
    }
}

type MemberRequests = JoinSet<Result<Membership, retcd_peer::client::Error>>;

/// Requests the member list from all other members of `--initial-cluster` concurrently.
fn request_members(config: &Config, dialer: &Dialer) -> MemberRequests {
    let others = config.initial_cluster.members().filter(|(name, _)| *name != config.name);
    let mut requests = JoinSet::new();
    for url in others.flat_map(|(_, urls)| urls.iter()) {
        let (dialer, url, limit) = (dialer.clone(), url.clone(), config.peer_timeout());
        requests.spawn(async move { Client { dialer: &dialer, url: &url, limit }.members().await });
    }
    requests
}

/// The member list of the next member that answers.
async fn next_members(requests: &mut MemberRequests) -> Option<Membership> {
    while let Some(answer) = requests.join_next().await {
        match answer {
            Ok(Ok(membership)) => return Some(membership),
            Ok(Err(error)) => tracing::debug!(%error, "could not fetch the member list"),
            Err(_) => {}
        }
    }
    None
}

/// The database state that [`force_new_cluster`] needs.
struct Database {
    applied: u64,
    members: Vec<u64>,
}

impl Database {
    fn read(path: &Path, keys: &Keys) -> Result<Self, Failure> {
        let applied = retcd_conversion::applied_index_of(path, keys)?;
        Ok(Database { applied, members: retcd_conversion::member_ids_of(path, keys)? })
    }
}

/// Makes this member the only one: drops uncommitted entries, and adds committed removals of all others.
///
/// Entries that the database has applied are committed, even if the log's commit index, which is written without a sync, is
/// lower. The database may list members that the log does not know.
fn force_new_cluster(
    wal: &mut Wal,
    initial: &mut InitialState,
    own: u64,
    database: &Database,
) -> Result<(), Error> {
    let commit = initial.hard_state.commit.max(database.applied);
    let last = initial.entries.last().map_or(initial.snapshot_index, |entry| entry.index);
    if commit > last {
        tracing::error!(
            adjusted_commit_index = commit,
            last_wal_entry_index = last,
            "adjusted commit index is ahead of the last WAL entry"
        );
        return Err(Error::DatabaseAhead { commit, last });
    }
    let before = initial.entries.len();
    initial.entries.retain(|entry| entry.index <= commit);
    tracing::info!(
        discarded = before - initial.entries.len(),
        commit_index = commit,
        "discarding uncommitted WAL entries and removing all other members"
    );
    let mut changes = Vec::new();
    let conf_state = initial.logged_conf_state(commit).unwrap_or_default();
    let is_other = |id: &u64| *id != own;
    let known = conf_state.voters.iter().chain(&conf_state.learners).chain(&database.members);
    let others: BTreeSet<u64> = known.copied().filter(is_other).collect();
    if !conf_state.voters.contains(&own) {
        let learner = Member { id: own, ..Member::default() };
        changes.push(ConfChange {
            r#type: ConfChangeType::ConfChangeAddNode.into(),
            node_id: own,
            context: learner.to_forced_promotion_context().into(),
            id: 0,
        });
    }
    changes.extend(others.into_iter().map(|node_id| ConfChange {
        r#type: ConfChangeType::ConfChangeRemoveNode.into(),
        node_id,
        ..ConfChange::default()
    }));
    let term = initial.hard_state.term;
    let entries = changes.iter().zip(commit + 1..).map(|(change, index)| Entry {
        term,
        index,
        r#type: EntryType::EntryConfChange.into(),
        data: change.encode_to_vec().into(),
    });
    let entries: Vec<Entry> = entries.collect();
    initial.hard_state.commit = entries.last().map_or(commit, |entry| entry.index);
    wal.append(Some(&initial.hard_state), entries.iter().map(EntryRef::from))?;
    wal.flush(true)?;
    initial.entries.extend(entries);
    Ok(())
}

#[cfg(test)]
mod tests {
    use retcd_api::raftpb::{ConfState, HardState};

    use super::*;

    /// The log of member 1 of three, with entries up to index 5, of which it knows 3 to be committed.
    fn forced(applied: u64) -> Result<InitialState, Error> {
        let dir = tempfile::tempdir().unwrap();
        let mut wal = Wal::create(Arc::new(RealFs), dir.path(), &[], wal::Options::default())?;
        let entry = |index| Entry { index, term: 1, ..Entry::default() };
        let mut initial = InitialState {
            hard_state: HardState { term: 1, vote: 1, commit: 3 },
            conf_state: ConfState { voters: vec![1, 2, 3], ..ConfState::default() },
            entries: (1..=5).map(entry).collect(),
            ..InitialState::default()
        };
        wal.append(Some(&initial.hard_state), initial.entries.iter().map(EntryRef::from))?;
        force_new_cluster(
            &mut wal,
            &mut initial,
            1,
            &Database { applied, members: vec![1, 2, 7] },
        )?;
        Ok(initial)
    }

    #[test]
    fn removals_follow_the_applied_index() {
        for (applied, first_removal) in [(0, 4), (3, 4), (5, 6)] {
            let initial = forced(applied).unwrap();
            let removals: Vec<_> = initial
                .entries
                .iter()
                .filter(|entry| entry.r#type() == EntryType::EntryConfChange)
                .map(|entry| (entry.index, ConfChange::decode(entry.data.clone()).unwrap().node_id))
                .collect();
            // Member 7 is only in the database.
            let expected: Vec<_> = (first_removal..).zip([2, 3, 7]).collect();
            assert_eq!(removals, expected, "{applied} applied");
            assert_eq!(initial.hard_state.commit, first_removal + 2);
        }
        let error = forced(6).unwrap_err().to_string();
        assert!(error.starts_with("adjusted commit index 6 exceeds the last WAL entry index 5"));
    }
}
