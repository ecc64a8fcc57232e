//! Keeps an empty cluster from taking the place of the one that is in the backup.

use retcd_state_machine::history::{Conflict, HistoryRecord};

use crate::head::{Head, Slot};
use crate::history_dir::HistoryDir;
use crate::place::is_invited_beside;
use crate::plan::Surveyed;
use crate::{Catalog, Error, Keys, Manifest, Store};

/// What a new cluster has in common with the one that it would replace. `--join` and restores give
/// a cluster a new ID, but it keeps its peer URLs.
#[derive(Debug, Clone, Default)]
pub struct Identity {
    pub cluster_id: u64,
    pub peer_urls: Vec<String>,
}

/// `own` is the record of the new cluster, if that runs already.
pub(crate) async fn check(
    store: &Store,
    keys: Option<&Keys>,
    identity: &Identity,
    own: Option<&HistoryRecord>,
) -> Result<(), Error> {
    let mut has_predecessor = false;
    for history in Catalog::histories(store).await? {
        let Manifest { history: record, writer, peer_urls, .. } =
            match manifest(HistoryDir { store, keys, history }).await {
                Err(error) if error.is_refusal() => Manifest::default(),
                manifest => manifest?.unwrap_or_default(),
            };
        let has_id = history.cluster_id == identity.cluster_id;
        if has_id && own.is_some_and(|own| own.conflict(&record) != Some(Conflict::Origin)) {
            // This cluster has begun its backup here before.
            return Ok(());
        }
        let has_url = identity
            .peer_urls
            .iter()
            .any(|own| peer_urls.contains(own) || writer.split(',').any(|url| url == own));
        has_predecessor |= (has_id || has_url) && !is_invited_beside(store, history).await?;
    }
    let location = store.location().to_owned();
    if has_predecessor { Err(Error::OwnBackup { location }) } else { Ok(()) }
}

/// The head is quicker to read, but may be damaged or unencrypted.
async fn manifest(dir: HistoryDir<'_>) -> Result<Option<Manifest>, Error> {
    Ok(match Head::read_if_usable(dir, Slot::Latest).await? {
        Some(head) => Some(head.manifest),
        None => Surveyed::read(dir, false).await?.plan.manifest().cloned(),
    })
}

/// Checks that a member without data may bootstrap a cluster.
///
/// # Errors
/// [`Error::OwnBackup`]; the store is missing or does not answer.
pub async fn check_bootstrap(
    location: String,
    keys: Option<&Keys>,
    identity: &Identity,
) -> Result<(), Error> {
    // A directory on another host may never answer.
    let store = tokio::task::spawn_blocking(move || Store::open(&location, false)).await;
    check(&store.map_err(|error| Error::Source(error.to_string()))??, keys, identity, None).await
}
