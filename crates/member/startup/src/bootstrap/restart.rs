//! Restart of a member that has a log.

use std::path::Path;
use std::time::UNIX_EPOCH;

use retcd_config::Config;
use retcd_consensus::InitialState;
use retcd_peer::Ids;
use retcd_replica::start;
use retcd_state_machine::bump::Bump;
use retcd_storage::data_dir::Layout;
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal::{self, Wal};
use retcd_storage_thread::applied_index;

use super::checks::{check_pin, rule_out_old_members};
use super::error::Error;
use super::existing_cluster::{Joined, find_running_cluster};
use super::forced_cluster::{Database, ForcedStart, force_new_cluster};
use super::history::check_history;
use super::initial_cluster::{FirstMembers, with_members};
use super::log::{Start, ids_of};
use crate::context::StartContext;

/// Restarts from the log.
pub(super) fn restart(
    config: &Config,
    layout: &Layout,
    snapshots: &Snapshots,
    context: &StartContext<'_>,
    joined: Option<Joined>,
) -> Result<Start, Error> {
    let (fs, dir) = (context.log_fs(), &*layout.wal_dir());
    let old_members = retcd_conversion::check_data_dir(layout, context.keys)?;
    if !config.force_new_cluster {
        context.block_on(rule_out_old_members(&old_members, config, context))?;
    }
    let applied = applied_index(layout, context.keys);
    if applied > 0 {
        check_history(layout, context.keys)?;
    }
    let forced =
        config.force_new_cluster.then(|| ForcedStart::begin(layout, context)).transpose()?;
    // `--force-new-cluster` needs all entries to find the members that it must remove.
    let forgotten = match applied {
        _ if config.force_new_cluster => 0,
        // The conversion of an etcd database keeps its applied index, and reports its errors.
        0 => retcd_conversion::applied_index_of(&layout.backend_path(), context.keys).unwrap_or(0),
        applied => applied,
    };
    let options = wal::Options { applied_index: forgotten, ..context.log_options() };
    let (from, mut wal, replayed) = start::open_log(fs, dir, snapshots, applied, options)?;
    let ids = ids_of(&replayed, dir)?;
    check_pin(config, ids.cluster)?;
    if from.index == 0 && replayed.entries.is_empty() {
        // The last start was interrupted between the creation of the log and its first entries.
        let mut start = match joined.filter(|joined| joined.ids == ids) {
            Some(Joined { members, .. }) => Start::empty(ids, wal, members),
            None => restart_empty(config, dir, ids, wal, context)?,
        };
        if start.initial.entries.is_empty() {
            // A joining voter may have voted before it got its first entry.
            let kept = &mut start.initial.hard_state;
            (kept.term, kept.vote) = (replayed.hard_state.term, replayed.hard_state.vote);
        }
        return Ok(start);
    }
    let log_bytes = replayed.data_bytes;
    let mut initial = start::initial_state(&from, replayed);
    if let Some(forced) = forced {
        let database = Database::read(&layout.backend_path(), context.keys)?;
        let others = database.other_members(&initial, ids.member);
        forced.check(ids, &others, config, context)?;
        // Even the directory of an only member may be an old copy.
        let bump = Bump::to_time(UNIX_EPOCH.elapsed().unwrap_or_default());
        force_new_cluster(&mut wal, &mut initial, ids.member, &database, bump)?;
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
