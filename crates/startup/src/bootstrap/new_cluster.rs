//! First start with `--initial-cluster-state new`: writes the entries that add the first members.

use std::path::Path;

use retcd_config::Config;

use super::error::Error;
use super::initial_cluster::{FirstMembers, next_members, request_members};
use super::log::{Start, create_log};
use crate::context::StartContext;

/// Creates the log of a member of a new cluster.
pub(super) fn create_cluster(
    config: &Config,
    dir: &Path,
    context: &StartContext<'_>,
) -> Result<Start, Error> {
    if config.joining.is_pinned {
        return Err(Error::Pinned);
    }
    let first = FirstMembers::of(config);
    if !context.profile.holds_keys && first.members.len() == 1 {
        return Err(Error::OnlyArbiter);
    }
    context.block_on(check_not_bootstrapped(first.ids.member, config, context))?;
    let mut wal = create_log(dir, first.ids, context)?;
    let initial = first.write(&mut wal)?;
    let (ids, peers) = (first.ids, first.members);
    Ok(Start { initial, ..Start::empty(ids, wal, peers) })
}

/// Fails if the cluster knows this member as started: a member that has lost its data directory must not vote again.
async fn check_not_bootstrapped(
    own: u64,
    config: &Config,
    context: &StartContext<'_>,
) -> Result<(), Error> {
    // The members of a new cluster query each other concurrently. Respond meanwhile, or they would all wait for the timeout.
    let _answers = context.serve_as(None, config).map_err(Error::Listen)?;
    // If no member answers now, the transport's screening repeats the check later.
    let Some(running) = next_members(&mut request_members(config, context.dialer, false)).await
    else {
        return Ok(());
    };
    let known = running.members.iter().find(|member| member.id == own);
    match known {
        Some(member) if member.is_published() => Err(Error::AlreadyBootstrapped(member.id)),
        _ => Ok(()),
    }
}
