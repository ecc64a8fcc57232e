//! First start with `--initial-cluster-state new`: writes the entries that add the first members.

use std::path::Path;
use std::time::Duration;

use retcd_backup::{Identity, Keys, check_bootstrap};
use retcd_config::Config;
use retcd_peer::Ids;

use super::error::Error;
use super::initial_cluster::{FirstMembers, next_members, request_members};
use super::log::{Start, create_log};
use crate::context::StartContext;

/// How long a first start waits for the backup's store.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(10);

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
    context.block_on(check_not_bootstrapped(first.ids, config, context))?;
    let mut wal = create_log(dir, first.ids, context)?;
    let initial = first.write(&mut wal)?;
    let (ids, peers) = (first.ids, first.members);
    Ok(Start { initial, ..Start::empty(ids, wal, peers) })
}

/// Fails if the cluster knows this member as started: a member that has lost its data directory must not vote again.
/// Without a running cluster, the backup shows whether there was one.
async fn check_not_bootstrapped(
    ids: Ids,
    config: &Config,
    context: &StartContext<'_>,
) -> Result<(), Error> {
    // The members of a new cluster query each other concurrently. Respond meanwhile, or they would all wait for the timeout.
    let _answers = context.serve_as(None, config).map_err(Error::Listen)?;
    // The backup comes first: a cluster that begins it meanwhile answers below.
    let backup = check_backup(ids.cluster, config).await;
    // If no member answers now, the transport's screening repeats the check later.
    let running = next_members(&mut request_members(config, context.dialer, false)).await;
    let started = running.iter().flat_map(|it| &it.members).filter(|it| it.is_published());
    match started.map(|member| member.id).collect::<Vec<_>>() {
        started if started.contains(&ids.member) => Err(Error::AlreadyBootstrapped(ids.member)),
        started if started.is_empty() => backup,
        _ => Ok(()),
    }
}

/// Fails if the backup has this cluster's data. If the store does not answer, the backup's writer
/// repeats the check.
async fn check_backup(cluster_id: u64, config: &Config) -> Result<(), Error> {
    let Some(backup) = &config.backup else { return Ok(()) };
    // A pipe can be read only once, by the writer.
    let key_file = backup.key_file.as_deref().filter(|path| path.is_file());
    let keys = key_file.and_then(|path| Keys::read(path).ok());
    let identity = Identity { cluster_id, peer_urls: config.known_peer_urls() };
    let check = check_bootstrap(backup.location.clone(), keys.as_ref(), &identity);
    match tokio::time::timeout(BACKUP_TIMEOUT, check).await {
        Ok(Err(error @ retcd_backup::Error::OwnBackup { .. })) => Err(Error::OwnBackup(error)),
        _ => Ok(()),
    }
}
