//! [`Encryption`]: the keys of the data directory while the member runs.
//!
//! A task reloads the keys periodically. A new current key is used for new data at once, and the storage thread retires the
//! former keys (`rekeying.rs`). The remaining work is derived from the files, so a crash loses no step.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use retcd_api::retcdpb::EncryptionState;
use retcd_storage::backend::{self, LmdbBackend};
use retcd_storage::data_dir::Layout;
use retcd_storage::encryption::{KeyId, KeyList, Keys, Source, SourceError};
use retcd_storage::fs::RealFs;
use retcd_storage::wal;
use retcd_telemetry::metrics::Metrics;

use crate::leftovers;

const FILE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between runs of the key command. A key service may meter its calls.
const COMMAND_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a failed attempt to read the keys.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long startup retries a failing key command: the vault or its agent may be starting, too.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Why the keys could not be loaded at startup. No file was modified.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Wal(#[from] wal::Error),
    #[error(transparent)]
    Backend(#[from] backend::Error),
}

/// What [`Encryption::load`] needs to know about the member.
pub struct Settings<'a> {
    /// The file or command that provides the keys.
    pub source: Option<Source>,
    pub layout: &'a Layout,
    /// False for an arbiter.
    pub holds_keys: bool,
}

/// The default has no keys.
#[derive(Default)]
pub struct Encryption {
    pub keys: Keys,
    source: Option<Source>,
    /// Why the last attempt to read the keys has failed.
    pub problem: Mutex<Option<String>>,
    /// Former keys that files may still be encrypted with.
    former: Mutex<Vec<KeyId>>,
    /// The number of key changes, which also reveals a change back to an earlier key.
    changes: AtomicU64,
    /// Log segments use former keys, and can be removed only after newer entries are written.
    pub needs_entries: AtomicBool,
    /// Key rotation may purge log entries up to this index. An arbiter must keep the entries that other members lack.
    pub purgeable_index: AtomicU64,
    /// No self-repair is in progress, so the member has all data without its leftovers.
    pub is_repaired: AtomicBool,
}

impl Encryption {
    /// Reads the keys, and checks that none that the WAL or the database needs is missing.
    /// `report_wait` gets the reason each time a failed key command is retried.
    pub async fn load(settings: Settings<'_>, report_wait: &dyn Fn(&str)) -> Result<Self, Error> {
        let Settings { source, layout, holds_keys } = settings;
        let keys = match &source {
            Some(source) => Keys::new(&read_at_start(source, report_wait).await?),
            None => Keys::default(),
        };
        let mut former = wal::check_keys(&RealFs, &layout.wal_dir(), &keys)?;
        former.extend(LmdbBackend::check_keys(&layout.backend_path(), &keys)?);
        let encryption = Encryption {
            keys,
            source,
            purgeable_index: AtomicU64::new(if holds_keys { u64::MAX } else { 0 }),
            ..Encryption::default()
        };
        encryption.add_former(former);
        if encryption.is_on() {
            tracing::info!(key_id = %encryption.keys.current(), "new data is encrypted");
        }
        Ok(encryption)
    }

    /// Whether the member was given any keys.
    pub fn has_source(&self) -> bool {
        self.source.is_some()
    }

    pub fn is_on(&self) -> bool {
        self.keys.current() != KeyId::NONE
    }

    /// The current key, and how often it has changed.
    pub fn current(&self) -> (KeyId, u64) {
        let _no_change = self.former.lock();
        (self.keys.current(), self.changes.load(Ordering::Relaxed))
    }

    pub(crate) fn add_former(&self, ids: impl IntoIterator<Item = KeyId>) {
        let mut former = self.former.lock();
        former.extend(ids);
        former.retain(|id| *id != self.keys.current());
        former.sort_unstable();
        former.dedup();
        self.keys.set_all_encrypted(self.is_on() && !former.contains(&KeyId::NONE));
    }

    /// Removes the leftovers that the current key does not cover. Returns false if that has to wait
    /// for a self-repair.
    pub(crate) fn remove_leftovers(&self, layout: &Layout) -> std::io::Result<bool> {
        let found = if self.is_on() { leftovers::find(layout, &self.keys) } else { Vec::new() };
        if !found.is_empty() && !self.is_repaired.load(Ordering::Relaxed) {
            return Ok(false);
        }
        for leftover in found {
            let path = leftover.display();
            leftovers::remove(&leftover).inspect_err(|error| {
                tracing::error!(%path, %error, "cannot remove a leftover that may be unencrypted");
            })?;
            tracing::info!(%path, "removed a leftover that the current key does not cover");
        }
        Ok(true)
    }

    /// Records that all files use only the given key, unless the [current](Self::current) key has changed since.
    pub(crate) fn note_completion(&self, (id, changes): (KeyId, u64)) {
        let mut former = self.former.lock();
        if changes != self.changes.load(Ordering::Relaxed) {
            return;
        }
        if !former.is_empty() {
            tracing::info!(key_id = %id, "all files have the current key; former keys are not needed any more");
        }
        former.clear();
        self.keys.set_all_encrypted(self.is_on());
    }

    /// Checks that a start with `source` would have every key that the files need. The member's own
    /// source is covered by [`follow_source`], and another command is not run.
    ///
    /// # Errors
    /// Why that start would fail.
    pub fn check_source(&self, source: Option<&Source>) -> Result<(), String> {
        if source == self.source.as_ref() {
            return Ok(());
        }
        match source {
            Some(file @ Source::File(path)) if file.can_be_read_again() || !path.exists() => {
                let list = file.read().map_err(|error| error.to_string())?;
                check_needed_keys(&list, &self.former.lock(), self.keys.current())
            }
            None if self.is_on() || self.former.lock().iter().any(|id| *id != KeyId::NONE) => {
                Err("the files are encrypted, but --encryption-key-file is not set".to_owned())
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Adopts reloaded keys, unless they lack a key that the next start would need.
    fn take(&self, list: &KeyList) -> Result<(), String> {
        let (mut former, current) = (self.former.lock(), self.keys.current());
        check_needed_keys(list, &former, current)?;
        self.keys.set(list);
        if list.current() != current {
            tracing::info!(key_id = %list.current(), former_key_id = %current, "the current key has changed");
            former.retain(|id| *id != list.current());
            former.push(current);
            self.changes.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    pub fn state(&self) -> EncryptionState {
        let (mut state, current) = (EncryptionState::default(), self.keys.current());
        state.key_id = if current == KeyId::NONE { String::new() } else { current.to_string() };
        state.is_changing = !self.former.lock().is_empty();
        state
    }

    pub fn sample(&self, metrics: &Metrics) {
        metrics.encryption_key.clear();
        let former = self.former.lock();
        let current = [(self.keys.current(), "current")];
        for (id, state) in former.iter().map(|id| (*id, "former")).chain(current) {
            metrics.encryption_key.with([&id.to_string(), state]).set(1.0);
        }
    }
}

fn check_needed_keys(list: &KeyList, former: &[KeyId], current: KeyId) -> Result<(), String> {
    former.iter().chain([&current]).find(|id| !list.has(**id)).map_or(Ok(()), |id| {
        Err(format!("key {id} is missing, but files still have it: keep it below the new one"))
    })
}

async fn read_at_start(
    source: &Source,
    report_wait: &dyn Fn(&str),
) -> Result<KeyList, SourceError> {
    let mut first_failure = None;
    loop {
        match read(source).await {
            Err(error)
                if error.is_transient
                    && first_failure.get_or_insert_with(Instant::now).elapsed() < START_TIMEOUT =>
            {
                let reason = format!("waiting for the encryption keys: {error}");
                tracing::warn!("{reason}");
                report_wait(&reason);
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

async fn read(source: &Source) -> Result<KeyList, SourceError> {
    loop {
        let (source, (sender, read)) = (source.clone(), tokio::sync::oneshot::channel());
        // A separate thread: at shutdown, the runtime would wait for a blocking task whose command hangs.
        let _ = std::thread::Builder::new()
            .name("keys".to_owned())
            .spawn(move || drop(sender.send(source.read())));
        match read.await {
            Ok(result) => return result,
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Periodically reloads the keys from their file or command. Runs until it is dropped.
pub async fn follow_source(encryption: Arc<Encryption>) {
    let Some(source) = encryption.source.clone().filter(Source::can_be_read_again) else { return };
    let interval = if matches!(source, Source::File(_)) { FILE_INTERVAL } else { COMMAND_INTERVAL };
    loop {
        tokio::time::sleep(interval).await;
        let list = read(&source).await.map_err(|error| error.to_string());
        let error = list.and_then(|list| encryption.take(&list)).err();
        let mut problem = encryption.problem.lock();
        if let Some(error) = error.as_ref().filter(|_| error != *problem) {
            tracing::error!(error, "keeping the previous encryption keys; a restart would fail");
        }
        *problem = error;
    }
}
