//! Checks of a data directory or a snapshot.
//!
//! A running etcd keeps `snapshot index <= applied index <= last index of the log`. So the `.snap` files are pinned first, then the
//! database's metadata, and the log is read last. A read can still meet a half-written record or a purged segment. Unlike damage, such an
//! error does not recur at the same place, so the read is repeated.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use retcd_api::etcdserverpb::AlarmType;
use retcd_api::walpb;
use retcd_config::Config;
use retcd_conversion::{
    DryRun, LiveFile, Sample, SnapshotAndLog, check_storage_version, has_interrupted_export,
    open_stored,
};
use retcd_replica::start;
use retcd_startup::files::{database_options, state_machine_config};
use retcd_startup::member_profile::MemberProfile;
use retcd_startup::{bootstrap, exclusive_dir, fence};
use retcd_state_machine::backend::Backend;
use retcd_state_machine::cluster::Member;
use retcd_state_machine::{Reader, StateMachine};
use retcd_storage::backend::{LmdbBackend, Options};
use retcd_storage::data_dir::{self, DataDir, Layout, is_bbolt, is_lmdb};
use retcd_storage::encryption::Keys;
use retcd_storage::fs::{DryRunFs, RealFs};
use retcd_storage::new_data_dir::NewDataDir;
use retcd_storage::snapshot::Snapshots;
use retcd_storage::wal::{self, Replayed};

use crate::{Contents, Finding, Report, Topic};

/// An error is final after so many consecutive reads have returned it.
const EQUAL_ERRORS: usize = 4;
const READS_MAX: usize = 50;
/// Lets a running etcd finish a write.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The report needs only the message.
type AnyError = Box<dyn std::error::Error>;

/// What the dry run has found out about a migration.
pub(crate) struct Migration {
    pub(crate) is_restore: bool,
    pub(crate) database: DryRun,
    /// The size of etcd's database.
    pub(crate) source_bytes: u64,
    /// The state afterwards, without keys.
    pub(crate) state: Reader,
    /// The size of the entries that the start reads.
    pub(crate) log_bytes: u64,
    /// The other members, if they may run etcd 3.4.
    pub(crate) old_peers: Vec<Member>,
}

/// The result of reading the data.
#[derive(Default)]
pub(crate) struct Examined {
    /// `None` if there is nothing to convert, or if the database cannot be read.
    pub(crate) migration: Option<Migration>,
    /// For the trial start. `None` if that would only repeat an error.
    pub(crate) sample: Option<Sample>,
    /// Keeps a stopped retcd from starting while the sample maps its database.
    pub(crate) lock: Option<DataDir>,
}

pub(crate) fn check_data_dir(config: &Config, keys: &Keys, report: &mut Report) -> Examined {
    let (errors, mut examined) = (report.errors.len(), Examined::default());
    match locate(config, report) {
        Some((layout, true)) => {
            (examined.sample, examined.lock) = check_converted(&layout, keys, report).unzip();
        }
        Some((layout, false)) => {
            examined.migration = check_etcd(config, &layout, keys, &mut examined.sample, report);
        }
        None => {}
    }
    let is_refusal = |it: &Finding| !matches!(it.topic, Topic::Alarm);
    examined.sample.take_if(|_| report.errors[errors..].iter().any(is_refusal));
    examined
}

/// Returns the paths of the member's files, and whether its database is retcd's.
fn locate(config: &Config, report: &mut Report) -> Option<(Layout, bool)> {
    report.require(Topic::Data, exclusive_dir::check(config));
    let layout = report.require(Topic::Data, MemberProfile::of(config))?.layout;
    report.require(Topic::Data, fence::check(&layout));
    report.require(Topic::Data, retcd_startup::divergence::check(&layout));
    if has_interrupted_export(&layout) {
        report.error(
            Topic::Data,
            "an export was interrupted: repeat it, or start retcd to finish it",
        );
        return None;
    }
    let path = layout.backend_path();
    let is_converted = report.require(Topic::Data, is_lmdb(&path))?;
    if !path.exists() && !wal::exists(&RealFs, &layout.wal_dir()) {
        let dir = layout.data_dir().display();
        report.error(
            Topic::Data,
            format!("{dir} has no etcd data, so a member would start empty: check --data-dir"),
        );
        return None;
    }
    Some((layout, is_converted))
}

fn check_etcd(
    config: &Config,
    layout: &Layout,
    keys: &Keys,
    sample: &mut Option<Sample>,
    report: &mut Report,
) -> Option<Migration> {
    let Files { database, log } = Files::read_until_stable(layout, keys);
    let (database, log) = (report.require(Topic::Data, database), report.require(Topic::Data, log));
    let history = log.as_ref().and_then(|log| {
        report.require(
            Topic::Data,
            SnapshotAndLog::load(&log.snapshots, &log.from, &log.replayed.entries),
        )
    });
    let history = history.unwrap_or_default();
    for loss in history.losses(database.as_ref().map_or(u64::MAX, |it| it.applied)) {
        let is_v2 = matches!(loss, retcd_conversion::Error::V2Keys { .. });
        report.error(if is_v2 { Topic::V2Keys } else { Topic::Password }, loss);
    }
    let own = log.as_ref().and_then(|log| member_id(layout, log, report));

    let file = database?.file;
    warn_about_buckets(&file, report);
    let converted = DryRun::of_conversion(&file, &history, &database_options(config, keys));
    let converted = report.require(Topic::Data, converted)?;
    report.require(Topic::Version, check_storage_version(&layout.backend_path(), &converted.found));
    let mut migration = open_state(config, &file, converted, report)?;
    let (Some(own), Some(log)) = (own, &log) else { return Some(migration) };

    migration.log_bytes = log.replayed.data_bytes;
    migration.old_peers = report.require(Topic::Data, history.old_members(&file))?;
    migration.old_peers.retain(|member| member.id != own);
    let committed = history.members(log.replayed.hard_state.commit, &file).unwrap_or_default();
    check_owner(config, &migration.state, own, report);
    let is_leaving = migration.state.member(own).is_some()
        && !committed.is_empty()
        && committed.iter().all(|it| it.id != own);
    if !config.force_new_cluster && (is_leaving || migration.state.removed_members().contains(&own))
    {
        report.error(Topic::Data, format!("member {own:x} was removed from its cluster"));
    }
    *sample = Some(Sample::new(Arc::new(file), true, history.snapshot, &log.replayed));
    Some(migration)
}

/// Detects the settings of one member with the data of another. A start accepts that, but the peers cannot reach the member then.
fn check_owner(config: &Config, state: &Reader, own: u64, report: &mut Report) {
    let Some(owner) = state.member(own).filter(|it| it.is_started() && it.name != config.name)
    else {
        return;
    };
    if config.name != "default" && state.members().iter().any(|it| it.name == config.name) {
        report.error(
            Topic::Data,
            format!("the log belongs to member {:?}, but the settings to member {:?}: check --data-dir and --wal-dir", owner.name, config.name),
        );
    }
}

pub(crate) fn check_snapshot(
    path: &Path,
    config: &Config,
    keys: &Keys,
    report: &mut Report,
) -> Examined {
    let migration = check_restore(path, config, keys, report);
    Examined { sample: migration.is_some().then(Sample::empty), migration, lock: None }
}

/// Returns `None` if the snapshot cannot be read.
fn check_restore(
    path: &Path,
    config: &Config,
    keys: &Keys,
    report: &mut Report,
) -> Option<Migration> {
    let urls = &config.initial_advertise_peer_urls;
    report.require(Topic::Settings, config.initial_cluster.check(&config.name, urls));
    if let Err(error) = NewDataDir::check(Layout::new(&config.data_dir, config.wal_dir.clone())) {
        report.error(Topic::Data, format!("{error}: move it away before the restore"));
    }
    let file: Option<Arc<dyn Backend>> = if report.require(Topic::Data, is_bbolt(path))? {
        let file = report.require(Topic::Data, LiveFile::open(path))?;
        warn_about_buckets(&file, report);
        Some(Arc::new(file))
    } else {
        report.require(Topic::Data, open_stored(path, keys))?
    };
    let file = report.require(
        Topic::Data,
        file.ok_or_else(|| format!("{} is not a snapshot", path.display())),
    )?;
    let restored =
        report.require(Topic::Data, DryRun::of_restore(&*file, &Options::with_keys(keys)))?;
    report.require(Topic::Version, check_storage_version(path, &restored.found));
    let migration = open_state(config, &*file, restored, report)?;
    Some(Migration { is_restore: true, ..migration })
}

/// Opens the state machine on the converted metadata. The conversion has checked the keys.
fn open_state(
    config: &Config,
    source: &dyn Backend,
    database: DryRun,
    report: &mut Report,
) -> Option<Migration> {
    let source_bytes = report.require(Topic::Data, source.size())?.total_bytes;
    let machine = StateMachine::open(database.metadata.clone(), state_machine_config(config, true));
    let state = report.require(Topic::Data, machine)?.reader();
    if state.has_alarm(AlarmType::Corrupt) {
        report.error(
            Topic::Alarm,
            "the CORRUPT alarm is active: replace the corrupt member and disarm the alarm first",
        );
    }
    if state.has_alarm(AlarmType::Nospace) {
        report.warn(Topic::Alarm, "the NOSPACE alarm is active, and the migration keeps it: puts fail until it is disarmed");
    }
    if state.downgrade().is_enabled {
        report.warn(
            Topic::Version,
            format!("a downgrade to {} is in progress", state.downgrade().target_version),
        );
    }
    report.contents = Some(Contents {
        cluster_version: state.cluster_version(),
        revision: state.revision().max(database.found.revision.main),
        key_versions: database.records.count,
        database_bytes: source_bytes,
    });
    Some(Migration {
        is_restore: false,
        database,
        source_bytes,
        state,
        log_bytes: 0,
        old_peers: Vec::new(),
    })
}

fn warn_about_buckets(file: &LiveFile, report: &mut Report) {
    for name in report.require(Topic::Data, file.unknown_buckets()).unwrap_or_default() {
        report.warn(Topic::Data, format!("the unknown bucket {name:?} is not migrated"));
    }
}

fn member_id(layout: &Layout, log: &Log, report: &mut Report) -> Option<u64> {
    let ids = report.require(Topic::Data, bootstrap::ids_of(&log.replayed, &layout.wal_dir()))?;
    if log.last_index() == 0 {
        report.error(Topic::Data, "the log is empty: let the member join its cluster first");
    }
    Some(ids.member)
}

/// Checks the keys and checksums of a data directory that is retcd's already. If the member
/// is stopped, returns a sample and the lock of the directory.
fn check_converted(layout: &Layout, keys: &Keys, report: &mut Report) -> Option<(Sample, DataDir)> {
    report
        .warn(Topic::Data, "the data is in retcd's format already, so there is nothing to convert");
    let (path, before, errors) =
        (layout.backend_path(), modification_times(layout), report.errors.len());
    report.require(Topic::Settings, wal::check_keys(&RealFs, &layout.wal_dir(), keys));
    report.require(Topic::Settings, LmdbBackend::check_keys(&path, keys));
    // The applied index is not read: LMDB must not map a file that a member writes.
    let log = Log::open(DryRunFs::default(), layout, keys, u64::MAX);
    if let Ok(log) = &log {
        member_id(layout, log, report);
    }
    for error in
        log.err().into_iter().chain(LmdbBackend::check_all(&path).err().map(AnyError::from))
    {
        std::thread::sleep(RETRY_PAUSE);
        if modification_times(layout) == before || !wal::exists(&RealFs, &layout.wal_dir()) {
            report.error(Topic::Data, error);
        } else {
            report.warn(
                Topic::Data,
                "a running member writes the files, so their checksums were not verified",
            );
        }
    }
    if report.errors.len() > errors {
        return None;
    }
    let lock = DataDir::open_existing(layout.clone());
    if matches!(lock, Err(data_dir::Error::Locked { .. })) {
        report.warn(Topic::Data, "the data directory is in use, so the start was not tried");
        return None;
    }
    let lock = report.require(Topic::Disk, lock)?;
    Some((report.require(Topic::Data, sample_of_converted(layout, keys))?, lock))
}

fn sample_of_converted(layout: &Layout, keys: &Keys) -> Result<Sample, AnyError> {
    bootstrap::check_history(layout, keys)?;
    let path = layout.backend_path();
    let applied = retcd_conversion::applied_index_of(&path, keys)?;
    let log = Log::open(DryRunFs::default(), layout, keys, applied)?;
    // The start would install a database that the member has received.
    let received = layout.snap_dir().join(format!("{:016x}.snap.lmdb", log.from.index));
    let path = if applied < log.from.index && received.exists() { received } else { path };
    let database = open_stored(&path, keys)?.ok_or("the database has an unknown format")?;
    let snapshot = SnapshotAndLog::load(&log.snapshots, &log.from, &[])?.snapshot;
    Ok(Sample::new(database, false, snapshot, &log.replayed))
}

fn modification_times(layout: &Layout) -> Vec<(PathBuf, Option<SystemTime>)> {
    let files = [layout.snap_dir(), layout.wal_dir()]
        .into_iter()
        .flat_map(std::fs::read_dir)
        .flatten()
        .flatten();
    files.map(|file| (file.path(), file.metadata().and_then(|it| it.modified()).ok())).collect()
}

/// One read of an etcd data directory.
struct Files {
    database: Result<Database, AnyError>,
    log: Result<Log, AnyError>,
}

impl Files {
    fn read_until_stable(layout: &Layout, keys: &Keys) -> Self {
        let mut problems = Vec::new();
        loop {
            let files = Files::read(layout, keys);
            let Some(problem) = files.problem() else { return files };
            let equal = 1 + problems.iter().rev().take_while(|it| **it == problem).count();
            problems.push(problem);
            if equal == EQUAL_ERRORS || problems.len() == READS_MAX {
                return files;
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    fn read(layout: &Layout, keys: &Keys) -> Self {
        let dir = layout.snap_dir();
        let fs = DryRunFs::with_pinned_snapshots(&dir)
            .map_err(|error| format!("cannot read the files in {}: {error}", dir.display()).into());
        let mut database = Database::open(&layout.backend_path());
        let log = fs.and_then(|fs| Log::open(fs, layout, keys, 0));
        if let (Ok(own), Ok(log)) = (&database, &log)
            && own.applied < log.from.index
        {
            database = Database::open_received(&dir, log.from.index);
        }
        Files { database, log }
    }

    /// What another read may resolve.
    fn problem(&self) -> Option<String> {
        match (&self.database, &self.log) {
            (_, Err(error)) | (Err(error), _) => Some(error.to_string()),
            // etcd may apply an entry before it has written it.
            (Ok(database), Ok(log)) => {
                (database.applied > log.last_index()).then(|| database.applied.to_string())
            }
        }
    }
}

struct Database {
    file: LiveFile,
    applied: u64,
}

impl Database {
    fn open(path: &Path) -> Result<Self, AnyError> {
        let file = LiveFile::open(path)?;
        let applied = retcd_conversion::applied_index_in(&file)?;
        Ok(Database { file, applied })
    }

    /// The database that etcd has received for the snapshot at `index`, but not installed. The start installs it.
    fn open_received(dir: &Path, index: u64) -> Result<Self, AnyError> {
        let path = dir.join(format!("{index:016x}.snap.db"));
        let received = path.exists().then(|| Database::open(&path)).transpose()?;
        let missing = || {
            format!(
                "the database is older than the Raft snapshot at index {index}: entries are missing"
            )
            .into()
        };
        received.filter(|received| received.applied >= index).ok_or_else(missing)
    }
}

struct Log {
    snapshots: Snapshots,
    from: walpb::Snapshot,
    replayed: Replayed,
}

impl Log {
    fn open(fs: DryRunFs, layout: &Layout, keys: &Keys, applied: u64) -> Result<Self, AnyError> {
        let (fs, dir) = (Arc::new(fs), layout.wal_dir());
        wal::list_segments(&*fs, &dir).map_err(|error| format!("{error}; check --wal-dir"))?;
        let snapshots = Snapshots::new(fs.clone(), &layout.snap_dir()).with_keys(keys.clone());
        let options = wal::Options {
            keys: keys.clone(),
            applied_index: applied,
            needs_data: retcd_conversion::needs_data,
            prepares_in_background: false,
            ..wal::Options::default()
        };
        let (from, _, replayed) = start::open_log(fs, &dir, &snapshots, applied, options)?;
        Ok(Log { snapshots, from, replayed })
    }

    fn last_index(&self) -> u64 {
        self.replayed.entries.last().map_or(self.from.index, |entry| entry.index)
    }
}
