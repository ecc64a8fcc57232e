//! Whether a member may write at a location with the keys that it has.
//!
//! The objects at the location decide. A restored cluster has other member IDs and another cluster
//! ID, but its data is as secret as before.

use retcd_mutants::{Mutant, is_on};

use crate::catalog::Catalog;
use crate::head::Slot;
use crate::names::{COMPLETE, HistoryName};
use crate::{Error, Keys, Store, section};

/// A member that cannot read the backup must not continue it: the end of the newest encrypted
/// history with its cluster ID has to open.
pub(crate) async fn check_key(
    store: &Store,
    keys: Option<&Keys>,
    newest: &Catalog,
) -> Result<(), Error> {
    if is_encrypted(store, keys, newest).await? {
        return Ok(());
    }
    for earlier in (0..newest.history.earlier).rev() {
        let catalog = Catalog::read(store, HistoryName { earlier, ..newest.history }).await?;
        match is_encrypted(store, keys, &catalog).await {
            Ok(true) => break,
            Err(error) if !error.is_archived() => return Err(error),
            Ok(false) | Err(_) => {}
        }
    }
    Ok(())
}

/// A member without a key may begin a history only where no cluster has an encrypted one.
/// `is_invited`: the operator vouches for histories that cannot be read.
pub(crate) async fn check_all_plain(store: &Store, is_invited: bool) -> Result<(), Error> {
    if is_on(Mutant::EncryptionByClusterId) {
        return Ok(());
    }
    let (mut archived, mut has_plain) = (None, is_invited);
    for history in Catalog::histories(store).await? {
        let read = async { is_encrypted(store, None, &Catalog::read(store, history).await?).await };
        match read.await {
            Err(error) if error.is_archived() => archived = Some(error),
            Err(error) if error.is_refusal() && is_invited => {}
            Err(error) if error.is_refusal() => return Err(Error::MayBeEncrypted(error.into())),
            result => has_plain |= !result?,
        }
    }
    archived.filter(|_| !has_plain).map_or(Ok(()), |error| Err(Error::MayBeEncrypted(error.into())))
}

/// Whether the newest objects of a history are encrypted.
///
/// # Errors
/// They are, but not with these keys. Without keys, also if all of them are archived.
async fn is_encrypted(
    store: &Store,
    keys: Option<&Keys>,
    catalog: &Catalog,
) -> Result<bool, Error> {
    let history = catalog.history;
    let newest = catalog.log.iter().max_by_key(|object| object.name.last);
    let mut names: Vec<String> = newest.iter().map(|object| object.name.path(history)).collect();
    if let Some(copy) = catalog.copies.last() {
        names.push(format!("{history}/copies/{}/{}", copy.name, COMPLETE));
    }
    names.push(Slot::Latest.name(history));
    if names.len() == 1 {
        // The first copy is being written.
        for (copy, _) in catalog.incomplete.iter().chain(&catalog.probes) {
            let dir = format!("{history}/copies/{copy}");
            let first = store.list(&dir).await?.into_iter().next();
            names.extend(first.map(|part| format!("{dir}/{}", part.name)));
        }
    }
    let (mut refusal, mut archived, mut has_plain) = (None, None, false);
    for name in names {
        let bytes = match store.get(&name).await {
            Ok(Some(bytes)) => bytes,
            Ok(None) => continue,
            Err(error) if error.is_archived() => {
                archived = Some(error);
                continue;
            }
            Err(error) => return Err(error),
        };
        let mut last = section::last(&bytes);
        let is_encrypted = section::is_encrypted(last);
        match section::open(&mut last, keys, &name) {
            // After a change of the key the last copy may still be from before it.
            Ok(_) if is_encrypted => return Ok(true),
            Err(error) if error.is_about_keys() => refusal = refusal.or(Some(error)),
            Ok(_) => has_plain = true,
            Err(_) => {}
        }
    }
    let unknown = archived.filter(|_| keys.is_none() && !has_plain);
    refusal.or(unknown).map_or(Ok(false), Err)
}
