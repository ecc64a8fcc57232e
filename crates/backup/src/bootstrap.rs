//! Keeps an empty cluster from taking the place of the one that is in the backup.

use retcd_state_machine::history::HistoryRecord;

use crate::head::{Head, Slot};
use crate::place::invited_histories;
use crate::{Catalog, Error, Keys, Store};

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
    let invited = invited_histories(store).await?;
    let histories = Catalog::histories(store).await?.into_iter();
    for history in histories.rev().filter(|it| !invited.contains(it)) {
        let read = async |keys| match Head::read_if_usable(store, keys, history, Slot::Latest).await
        {
            Err(error) if error.is_refusal() => Ok(None),
            head => head,
        };
        let head = match read(keys).await? {
            None => read(None).await?,
            head => head,
        };
        let is_replaced = match (head.map(|head| head.manifest), own) {
            (manifest, _) if history.cluster_id != identity.cluster_id => {
                manifest.is_some_and(|it| {
                    it.writer.split(',').any(|url| identity.peer_urls.iter().any(|own| own == url))
                })
            }
            (_, None) => true,
            (manifest, Some(own)) => manifest.is_some_and(|it| own.conflict(&it.history).is_some()),
        };
        if is_replaced {
            return Err(Error::OwnBackup { location: store.location().to_owned(), history });
        }
    }
    Ok(())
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
