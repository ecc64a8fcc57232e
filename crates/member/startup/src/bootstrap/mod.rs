//! Bootstrap: opens or creates the log, and builds the Raft node of a new, joining or restarted member.
//!
//! If there is a log, the ids come from it and the `--initial-*` flags are ignored. Without one,
//! `--initial-cluster-state` decides:
//! - **new**: the ids are computed from the peer URLs and the cluster token, equally on all members; the first entries
//!   add the members, so that replay needs no special case;
//! - **existing**: a running cluster has added this member before. Another member returns the member list; this member
//!   finds its id by its peer URLs, and gets everything else from the leader.
//!
//! Either way, a member without a log refuses the ID of one that has started: it could vote for a
//! member that lacks acknowledged writes.
//!
//! With `--join` none of these flags counts: [`replacement`](crate::replacement) joins a cluster or bootstraps one.
//!
//! `--force-new-cluster` restarts with this member only: it commits its whole log, and adds entries
//! that raise the revision and remove all others.

mod checks;
mod error;
mod existing_cluster;
mod forced_cluster;
mod history;
mod initial_cluster;
mod log;
mod new_cluster;
mod restart;

use retcd_api::walpb;
use retcd_config::Config;
use retcd_consensus::InitialState;
use retcd_peer::Ids;
use retcd_replica::start;
use retcd_state_machine::StateMachine;
use retcd_state_machine::backend::Failure;
use retcd_state_machine::cluster::Member;
use retcd_storage::data_dir::{DataDir, Layout, has_member_files, is_bbolt};
use retcd_storage::encryption::Keys;
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal::{self, Wal};

pub use self::checks::{check_pin, refuse_old_members};
pub use self::error::Error;
pub(crate) use self::existing_cluster::Joined;
use self::existing_cluster::{find_running_cluster, join};
pub use self::history::check_history;
use self::initial_cluster::with_members;
use self::log::Start;
pub use self::log::ids_of;
use self::new_cluster::create_cluster;
use crate::bootstrap_time;
use crate::context::StartContext;

/// The result of a bootstrap: a member's state before its threads start.
pub struct Boot {
    pub ids: Ids,
    pub wal: Wal,
    pub machine: StateMachine,
    pub raft: retcd_consensus::Node,
    pub snapshots: Snapshots,
    /// The index of the newest snapshot that is recorded in the WAL.
    pub snapshot_index: u64,
    /// The size of the WAL entries after that snapshot.
    pub log_bytes: u64,
    pub is_new: bool,
    /// The log has only the first entries of a new cluster with several members. A member also
    /// writes them after the loss of its disk.
    pub needs_screening: bool,
    /// Members of the cluster that the log does not contain yet.
    pub peers: Vec<Member>,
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
    let fs = context.log_fs();
    let dir = data_dir.layout().wal_dir();
    let snapshots =
        Snapshots::new(fs.clone(), &data_dir.layout().snap_dir()).with_keys(context.keys.clone());
    let is_initialized = wal::exists(fs.as_ref(), &dir);
    config.log_start(is_initialized);
    // A member creates its log before its database. A new log would hide the loss, from this member and from `etcdutl recover`.
    let database = data_dir.layout().backend_path();
    if !is_initialized && has_used_database(data_dir.layout(), context.keys) {
        return Err(Error::LogMissing { dir, database });
    }
    let start = if is_initialized {
        restart::restart(config, data_dir.layout(), &snapshots, context, joined)?
    } else if let Some(joined) = joined {
        join(config, &dir, joined, context)?
    } else {
        let snap_dir = data_dir.layout().snap_dir();
        if config.is_new_cluster && !database.exists() && has_member_files(&snap_dir) {
            return Err(Error::Leftovers(snap_dir));
        }
        let config = context.block_on(with_members(config))?;
        if config.is_new_cluster {
            let start = create_cluster(&config, &dir, context)?;
            bootstrap_time::save(data_dir.layout())?;
            start
        } else {
            let (ids, members) = context.block_on(find_running_cluster(&config, context))?;
            join(&config, &dir, Joined { ids, members }, context)?
        }
    };
    if config.force_new_cluster && is_initialized {
        bootstrap_time::remove(data_dir.layout());
    }
    let Start { ids, wal, initial, snapshot, log_bytes, is_new, peers } = start;
    let machine = open(&snapshot, &initial)?;
    let snapshot_index = snapshot.index;
    // The flag has no effect on a first start, but would have on the next one.
    if config.force_new_cluster {
        forced_cluster::record_force(data_dir.layout())?;
    } else {
        forced_cluster::discard_confirmation(data_dir.layout());
    }
    // Without pre-vote, a member raises its term by its own campaigns.
    let needs_screening = snapshot_index == 0
        && initial.entries.len() > 1
        && initial.entries.iter().all(|entry| entry.term == 1)
        && (initial.hard_state.term <= 1 || initial.hard_state.vote == ids.member)
        && !config.force_new_cluster;
    let mut raft_config =
        retcd_consensus::Config::new(ids.member, ids.member ^ u64::from(std::process::id()));
    raft_config.election_ticks = config.election_ticks();
    raft_config.pre_vote = config.pre_vote;
    raft_config.is_arbiter = !context.profile.holds_keys;
    raft_config.priority = config.leader_priority;
    let raft = start::start_raft(&raft_config, initial, &machine)?;
    Ok(Boot {
        ids,
        wal,
        machine,
        raft,
        snapshots,
        snapshot_index,
        log_bytes,
        is_new,
        needs_screening,
        peers,
    })
}

/// Whether there is a database that cannot have been created before the log. Only etcd creates its
/// database first. If that is unreadable, its conversion reports the damage.
pub(crate) fn has_used_database(layout: &Layout, keys: &Keys) -> bool {
    let path = layout.backend_path();
    if is_bbolt(&path).unwrap_or(false) {
        return retcd_conversion::applied_index_of(&path, keys).is_ok_and(|index| index > 0);
    }
    path.exists()
}
