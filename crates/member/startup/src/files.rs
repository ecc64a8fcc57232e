//! Opening the member's files at startup: locks and reads them, and replaces the member if they are damaged.

use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use retcd_api::error::RpcError;
use retcd_api::walpb;
use retcd_config::Config;
use retcd_consensus::InitialState;
use retcd_conversion::Origin;
use retcd_state_machine::StateMachine;
use retcd_state_machine::backend::Failure;
use retcd_storage::backend::{self, LmdbBackend};
use retcd_storage::data_dir::{self, DataDir, Layout};
use retcd_storage::encryption::{Keys, Source};
use retcd_storage::fs::RealFs;
use retcd_storage::wal::{self, unused_mark};
use retcd_storage_thread::encryption::{self, Encryption};
use retcd_storage_thread::{self as storage_thread, damage};
use retcd_telemetry::reminder::Reminder;

use crate::bootstrap::{self, Boot};
use crate::context::StartContext;
use crate::member_profile::MemberProfile;
use crate::replacement::{self, Prepared};
use crate::waiting_ports::WaitingPorts;
use crate::{divergence, fence, peer_release};

/// The interval between two checkpoints of a long lease's remaining time.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);

/// Why the member's files cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    DataDir(#[from] data_dir::Error),
    #[error(transparent)]
    Bootstrap(#[from] bootstrap::Error),
    #[error(transparent)]
    Failure(#[from] Failure),
    #[error(transparent)]
    Backend(#[from] backend::Error),
    #[error(
        "{damage}; `etcdutl recover` creates a new cluster from what is intact in this data directory and in others"
    )]
    Unforced { damage: String },
    #[error(transparent)]
    Replacement(#[from] replacement::Error),
    #[error(transparent)]
    Fenced(#[from] fence::Fenced),
    #[error(transparent)]
    Diverged(#[from] divergence::Diverged),
    #[error("--backup-url: {0}")]
    Backup(#[from] retcd_backup::Error),
}

impl Error {
    /// Whether the error means that the member's files are damaged.
    fn is_damage(&self) -> bool {
        match self {
            Error::Bootstrap(error) => error.is_damage(),
            Error::Failure(failure) => failure.is_damage,
            Error::Backend(error) => error.is_damage(),
            _ => false,
        }
    }
}

/// Reads the encryption keys. While that is retried, `ports` tells clients the reason.
pub async fn load_keys(
    config: &Config,
    profile: &MemberProfile,
    ports: WaitingPorts<'_>,
) -> Result<Encryption, encryption::Error> {
    let settings = encryption::Settings {
        source: Source::of(&config.encryption.key_file, &config.encryption.key_command),
        layout: &profile.layout,
        holds_keys: profile.holds_keys,
    };
    Encryption::load(settings, &|reason| ports.set_reason(reason, RpcError::NoLeader)).await
}

/// Locks the data dir. If `waits` is set, retries while another process holds the lock: the previous one may still be exiting.
/// Then resolves an interrupted export.
pub fn lock(layout: &Layout, waits: bool) -> Result<DataDir, Error> {
    const PAUSE: Duration = Duration::from_millis(100);
    let mut warning = Reminder::default();
    let mut waits_for_tool = false;
    loop {
        match DataDir::open(layout.clone()) {
            Err(data_dir::Error::Locked { path }) if waits => {
                waits_for_tool |= layout.is_unfinished();
                if warning.is_due() {
                    tracing::warn!(
                        path = %path.display(),
                        "the data dir is locked by another process, waiting for it to exit"
                    );
                }
                std::thread::sleep(PAUSE);
            }
            opened => {
                let data_dir = if waits_for_tool { opened?.expect_files()? } else { opened? };
                retcd_conversion::finish_export(&data_dir).map_err(Failure::from)?;
                return Ok(data_dir);
            }
        }
    }
}

/// Reads the member's files. If they are damaged, or a damage note says so, the member is replaced and starts with empty files,
/// or the start fails. This is decided only at startup: a running member reports damage and exits.
pub fn boot(
    config: &Config,
    data_dir: &DataDir,
    context: &StartContext<'_>,
    damage: &damage::Reporter,
    restarts: u64,
) -> Result<(Boot, Arc<LmdbBackend>), Error> {
    let layout = data_dir.layout();
    fence::check(layout)?;
    if data_dir::is_bbolt(&layout.backend_path()).unwrap_or(false) {
        check_backup(config)?;
    }
    let try_boot = |prepared| try_boot(config, data_dir, context, prepared, restarts);
    if !damage.is_enabled() {
        let booted = if config.joining.urls.is_empty() {
            try_boot(Prepared::Nothing)
        } else {
            try_boot(replacement::prepare(config, data_dir, None, context)?)
        };
        return booted.map_err(|error| {
            let damage = error.to_string();
            let is_unforced = config.force_new_cluster && error.is_damage();
            if is_unforced { Error::Unforced { damage } } else { error }
        });
    }
    let noted = damage::read_note(layout).and_then(|note| still_damaged(note, layout, restarts));
    let prepared = replacement::prepare(config, data_dir, noted, context)?;
    // The damaged files have been set aside or repaired. A leftover note would mark the intact files as damaged.
    damage::remove_note(&config.data_dir)?;
    match try_boot(prepared) {
        Err(error) if error.is_damage() => {
            let prepared =
                replacement::prepare(config, data_dir, Some(error.to_string()), context)?;
            try_boot(prepared)
        }
        booted => booted,
    }
}

/// Reads the settings of the backup, which starts only after a conversion has replaced etcd's file.
pub fn check_backup(config: &Config) -> Result<(), Error> {
    let Some(backup) = &config.backup else { return Ok(()) };
    // A pipe can be read only once.
    let is_pipe = |path: &Path| path.metadata().is_ok_and(|it| it.file_type().is_fifo());
    let key_file = backup.key_file.as_deref().filter(|path| !is_pipe(path));
    key_file.map(retcd_backup::Keys::read).transpose()?;
    retcd_backup::BackupLocation::new(&backup.location, &config.data_dir)?;
    Ok(())
}

/// Checks the files again, and returns the damage if it persists.
fn still_damaged(note: damage::Note, layout: &Layout, restarts: u64) -> Option<String> {
    let text = match note {
        damage::Note::OtherData(text) => return Some(text),
        damage::Note::Files(text) => text,
    };
    let checked = LmdbBackend::check_all(&layout.backend_path());
    // Repeated restarts indicate damage that this check cannot detect.
    let is_repeated = restarts > 2;
    if retcd_replica::replacement::is_damaged(true, checked.is_ok() && !is_repeated) {
        return Some(checked.err().map_or(text, |error| error.to_string()));
    }
    tracing::warn!(damage = text, "all files are intact again; this member keeps them");
    None
}

fn try_boot(
    config: &Config,
    data_dir: &DataDir,
    context: &StartContext<'_>,
    prepared: Prepared,
    restarts: u64,
) -> Result<(Boot, Arc<LmdbBackend>), Error> {
    // A member that replaces itself has set the marked database aside by now.
    divergence::check(data_dir.layout())?;
    let (config, joined) = match prepared {
        Prepared::Nothing => (config, None),
        Prepared::Joined(joined) => (config, Some(joined)),
        Prepared::Bootstrap => (&replacement::bootstrap_config(config), None),
    };
    let mut backend = None;
    let open = |snapshot: &walpb::Snapshot, initial: &InitialState| {
        // The previous run may have crashed inside LMDB on a damaged page.
        if restarts > 0 {
            LmdbBackend::check_all(&data_dir.layout().backend_path())?;
        }
        let opened = Arc::new(storage_thread::recover(
            data_dir.layout(),
            backend_options(config, context),
            snapshot,
            initial,
        )?);
        // Mark the database with the current encryption key before the log grows, so that older releases refuse these files.
        // On a full disk this is left to the next commit.
        opened
            .use_current_key()
            .or_else(|error| if error.is_shortage() { Ok(()) } else { Err(error) })?;
        if let Some(bytes) = config.bootstrap_defrag_threshold_bytes {
            storage_thread::defragment_at_start(&opened, bytes)?;
        }
        let settings = state_machine_config(config, context.profile.holds_keys);
        let machine = opened.skim(|| StateMachine::open(opened.clone(), settings))?;
        if let Some(release) = peer_release::load(&data_dir.layout().member_dir()) {
            machine.reader().note_etcd_release(release);
        }
        if opened.excludes_plain()? {
            let (wal_dir, applied) =
                (data_dir.layout().wal_dir(), machine.reader().applied_index());
            wal::check_encrypted_after(&RealFs, &wal_dir, applied)
                .map_err(|error| Failure::new(error.to_string()).with_damage(error.is_damage()))?;
        }
        // The pages that the scan has read need not stay in this process's memory.
        opened.trim_resident()?;
        backend = Some(opened);
        Ok(machine)
    };
    let boot = bootstrap::boot(config, data_dir, open, context, joined)?;
    if let Err(error) = mark_unused_log(data_dir.layout()) {
        tracing::warn!(%error, "cannot record which WAL this member uses");
    }
    if let Err(error) =
        Origin::record(data_dir.layout(), config.quota_backend_bytes, config.learners_max())
    {
        tracing::warn!(%error, "cannot record which etcd this member came from");
    }
    replacement::note_start(data_dir.layout(), boot.ids.member)?;
    Ok((boot, backend.expect("the state machine was opened")))
}

fn mark_unused_log(layout: &Layout) -> std::io::Result<()> {
    let (own, default) = (layout.wal_dir(), Layout::new(layout.data_dir(), None).wal_dir());
    if wal::exists(&RealFs, &default) && default.canonicalize()? != own.canonicalize()? {
        unused_mark::set(&default, true)?;
    }
    unused_mark::set(&own, false)
}

pub fn backend_options(config: &Config, context: &StartContext<'_>) -> backend::Options {
    backend::Options {
        map_bytes: context.files.map_bytes,
        directories: context.directories.clone(),
        ..database_options(config, context.keys)
    }
}

pub fn database_options(config: &Config, keys: &Keys) -> backend::Options {
    backend::Options {
        compresses: config.compresses_values(),
        expands_up_to: (!config.compress_values)
            .then(|| config.quota_backend_bytes.unwrap_or(u64::MAX)),
        ..backend::Options::with_keys(keys)
    }
}

pub fn state_machine_config(config: &Config, holds_keys: bool) -> retcd_state_machine::Config {
    let minimum_ttl =
        config.heartbeat_interval * u32::try_from(config.election_ticks()).unwrap_or(u32::MAX) * 3
            / 2;
    let plan = config.memory().initial_plan();
    retcd_state_machine::Config {
        quota_bytes: config.quota_backend_bytes,
        cache_bytes: plan.cache_bytes,
        history_bytes: plan.history_bytes,
        lease: retcd_state_machine::lease::Config {
            min_ttl_secs: i64::try_from(minimum_ttl.as_millis().div_ceil(1000)).unwrap_or(i64::MAX),
            checkpoint_interval: CHECKPOINT_INTERVAL,
            revoke_retry: config.request_timeout(),
        },
        answer_bytes_max: plan.write_response_bytes,
        learners_max: config.learners_max(),
        token_ttl: config.auth_token_ttl,
        holds_keys,
    }
}
