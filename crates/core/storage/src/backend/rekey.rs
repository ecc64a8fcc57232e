//! In-place key rotation of a database file.
//!
//! 1. One commit puts the new key first in the file's key list. It also rewrites the data that cannot mix keys: the names of users
//!    and roles, which are found by their pseudonyms, and the dictionaries.
//! 2. Steps re-encrypt the other entries, a few megabytes each. Every step reuses the pages that earlier steps have freed.
//! 3. The last step removes the former keys from the file's list.
//!
//! After a restart the steps start over, and skip entries that already use the new key.
//!
//! Free pages keep their old content. So a file that has had unencrypted entries is encrypted by a defragmentation instead.

use std::path::Path;
use std::sync::Arc;

use retcd_state_machine::schema::Bucket;

use super::env::{Decryption, Env};
use super::read::View;
use super::write::Writer;
use super::{Error, files, key};
use crate::encryption::{KeyId, Opener};

/// The bytes scanned per step. Commits wait while a step runs.
const STEP_BYTES: usize = 2 << 20;

/// Result of [`LmdbBackend::rekey_step`](super::LmdbBackend::rekey_step).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rekeyed {
    /// All entries have the current key.
    All,
    /// To be called again.
    Partly,
    /// A pinned state keeps old pages in use, so the file would grow: to be called again later.
    Pinned,
    NeedsDefragmentation,
}

/// Where the next step resumes: an index into `Bucket::ALL`, and a stored key in that bucket.
#[derive(Debug, Default)]
pub(super) struct Progress {
    bucket: usize,
    next: Vec<u8>,
}

/// Starts a rotation to key `id`: step 1 of the module documentation.
pub(super) fn begin(env: &Env, path: &Path, id: KeyId) -> Result<(), Error> {
    let failed = |source| files::write_error(path, source);
    let txn = env.read_txn().map_err(failed)?;
    let view = View { env, txn: &txn, path };
    let mut writer = Writer::begin(env).map_err(failed)?;
    if id == KeyId::NONE {
        writer.permit_plain().map_err(failed)?;
    }
    writer.use_key(id);
    for bucket in Bucket::ALL.into_iter().filter(|bucket| key::has_names(*bucket)) {
        for entry in view.entries(bucket, &[])? {
            writer.delete(bucket, entry?.0).map_err(failed)?;
        }
        for (name, value) in view.rows(bucket)? {
            writer.change(path, bucket, &name, Some(&value))?;
        }
    }
    for (number, dictionary) in env.dictionaries.all().iter().enumerate() {
        writer.put_dictionary(number, &dictionary.bytes).map_err(failed)?;
    }
    writer.commit().map_err(failed)
}

/// Re-encrypts the next entries with the first key of the file's list. The final step removes the former keys from the list.
pub(super) fn step(env: &Env, path: &Path, progress: &mut Progress) -> Result<Rekeyed, Error> {
    let (id, former) = (env.key_ids()[0], env.key_ids().split_off(1));
    if former.is_empty() {
        return Ok(Rekeyed::All);
    }
    if former.contains(&KeyId::NONE) {
        return Ok(Rekeyed::NeedsDefragmentation);
    }
    if Arc::strong_count(&env.pins) > 1 {
        return Ok(Rekeyed::Pinned);
    }
    let failed = |source| files::write_error(path, source);
    let mut writer = Writer::begin(env).map_err(failed)?;
    let Some(&bucket) = Bucket::ALL.get(progress.bucket) else {
        writer.description.key_ids.truncate(1);
        return writer.commit().map(|()| Rekeyed::All).map_err(failed);
    };
    let txn = env.read_txn().map_err(failed)?;
    let view = View { env, txn: &txn, path };
    let mut after = Progress { bucket: progress.bucket + 1, next: Vec::new() };
    let (mut bytes, mut has_changes, mut decryption) = (0, false, Decryption::default());
    for entry in view.entries(bucket, &progress.next)? {
        let (key, stored) = entry?;
        if bytes >= STEP_BYTES {
            after = Progress { bucket: progress.bucket, next: key.to_vec() };
            break;
        }
        bytes += key.len() + stored.len();
        let checked = env.checked(path, bucket.name(), key, stored)?;
        let found = Opener::key_of(checked.content.bytes()).filter(|_| checked.is_encrypted);
        if found.unwrap_or_default() != id {
            let content = env.content(path, bucket, key, stored, &mut decryption)?;
            writer.replace(bucket, key, content).map_err(failed)?;
            has_changes = true;
        }
    }
    if has_changes {
        writer.commit().map_err(failed)?;
    }
    *progress = after;
    Ok(Rekeyed::Partly)
}
