//! Estimates of disk, memory and time, and their comparison with this host and the quota. `docs/internals/mechanisms.md` has the measurements
//! behind the constants.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use retcd_api::etcdserverpb::AlarmType;
use retcd_config::{Config, MemoryUse};
use retcd_go_format::size::format as size;
use retcd_storage::data_dir::{Layout, check_removable, is_lmdb};
use retcd_storage::fs::{Fs, RealFs};
use retcd_storage::wal::{APPLIED_BYTES_MAX, SEGMENT_BYTES};

use crate::data::Migration;
use crate::{
    Estimate, Report, Topic, certificates, check_creatable, check_writable, existing_ancestor,
};

/// With less free space the log cannot create even its smallest segment.
const LOG_BYTES_MIN: u64 = SEGMENT_BYTES / 8;
/// The memory of an empty member.
const BASE_MEMORY_BYTES: u64 = 32 << 20;
/// The most memory that the batches of the conversion take.
const BATCH_MEMORY_BYTES: u64 = 80 << 20;
/// The memory per record while the key index is built, without the key.
const RECORD_MEMORY_BYTES: u64 = 160;
const BYTES_PER_SECOND: u64 = 150_000_000;
const RECORDS_PER_SECOND: u64 = 500_000;

/// `copies_source`: etcd's database is kept as a copy. `limit`: the bytes of memory that the member
/// may use.
pub(crate) fn check(
    config: &Config,
    migration: &Migration,
    copies_source: bool,
    limit: u64,
    report: &mut Report,
) {
    let (database, records) = (migration.database.size, migration.database.records);
    // A restore creates the first segment, too.
    let segments = 1 + u64::from(migration.is_restore);
    let layout = Layout::new(&config.data_dir, config.wal_dir.clone());
    let mut database_bytes = database.file_bytes + database.reserve_bytes;
    if copies_source {
        database_bytes += layout.backend_path().metadata().map_or(0, |file| file.len());
        report
            .warn(Topic::Disk, "the volume has no hard links, so the start copies etcd's database");
    }
    let (snap_dir, wal_dir) = (layout.snap_dir(), layout.wal_dir());
    let (snap_dir, wal_dir) = (existing_ancestor(&snap_dir), existing_ancestor(&wal_dir));
    let device = |dir: &Path| dir.metadata().map(|it| it.dev()).ok();
    if device(snap_dir) == device(wal_dir) {
        check_disk(snap_dir, database_bytes, segments, report);
    } else {
        check_disk(snap_dir, database_bytes, 0, report);
        check_disk(wal_dir, 0, segments, report);
    }

    let limit = config.memory().limit_within(limit);
    let cache_bytes = config.memory().plan(limit, MemoryUse::default()).cache_bytes as u64;
    let start_bytes = BASE_MEMORY_BYTES
        + records.bytes.min(BATCH_MEMORY_BYTES)
        + records.count * RECORD_MEMORY_BYTES
        + 2 * records.key_bytes
        + migration.log_bytes.min(APPLIED_BYTES_MAX as u64);
    let memory_bytes = start_bytes + records.bytes.min(cache_bytes);
    let shortage = format!(
        "the member needs up to {} of memory, but this host or container has {}",
        size(memory_bytes),
        size(limit)
    );
    if start_bytes > limit {
        report.error(Topic::Memory, shortage);
    } else if memory_bytes > limit {
        report.warn(Topic::Memory, shortage);
    }

    check_quota(config, migration, report);
    let millis = (records.bytes + migration.log_bytes) / (BYTES_PER_SECOND / 1000)
        + records.count / (RECORDS_PER_SECOND / 1000);
    report.estimate = Some(Estimate {
        database_bytes: database.file_bytes,
        disk_bytes: database_bytes + segments * SEGMENT_BYTES,
        memory_bytes,
        seconds: millis.div_ceil(1000).max(1),
    });
}

/// Checks that this user may change the member's own files, which the trial start leaves alone.
pub(crate) fn check_access(config: &Config, is_copy: bool, report: &mut Report) {
    let layout = Layout::new(&config.data_dir, config.wal_dir.clone());
    let files = layout.wal_dir().read_dir().into_iter().flatten().flatten().map(|it| it.path());
    let segments = files.filter(|path| path.extension().is_some_and(|it| it == "wal"));
    let mut paths = vec![layout.member_dir(), layout.snap_dir(), layout.wal_dir()];
    paths.extend(segments);
    paths.extend(Some(layout.member_dir().join(".touch")).filter(|path| path.exists()));
    paths.extend(Some(layout.backend_path()).filter(|path| is_lmdb(path).unwrap_or(false)));
    paths.extend(certificates::missing_self_signed(config));
    let writable = |path: &PathBuf| {
        check_creatable(path).map_err(|error| {
            let path = existing_ancestor(path);
            format!("cannot write to {}: {error}; the member needs write access", path.display())
        })
    };
    // A start opens these to lock and sync them.
    let readable = |dir: &Path| {
        let dir = existing_ancestor(dir);
        dir.read_dir().map(drop).map_err(|error| format!("cannot open {}: {error}", dir.display()))
    };
    let databases = ["db", "db-lock", "db.tmp.convert", "db.tmp.convert-lock"];
    let mut replaced = databases.map(|it| layout.snap_dir().join(it)).to_vec();
    replaced.extend(["0.tmp", "1.tmp"].map(|it| layout.wal_dir().join(it)));
    let access = paths
        .iter()
        .try_for_each(writable)
        .and_then(|()| [layout.data_dir(), &layout.member_dir()].into_iter().try_for_each(readable))
        .and_then(|()| {
            replaced.iter().try_for_each(|it| check_removable(it)).map_err(|it| it.to_string())
        });
    match access {
        Ok(()) => {}
        Err(_) if is_copy => report.warn(
            Topic::Disk,
            "the copy is read-only; the member's write access and free space were not checked",
        ),
        Err(error) => report.error(Topic::Disk, error),
    }
}

/// Checks that `dir` can take a database and so many log segments.
fn check_disk(dir: &Path, database_bytes: u64, segments: u64, report: &mut Report) {
    let shown = dir.display();
    if check_writable(dir).is_err_and(|error| error.kind() == ErrorKind::ReadOnlyFilesystem) {
        return;
    }
    let free = RealFs.free_bytes(dir).map_err(|error| format!("cannot inspect {shown}: {error}"));
    let Some(free) = report.require(Topic::Disk, free) else { return };
    let (least, wanted) =
        (database_bytes + segments * LOG_BYTES_MIN, database_bytes + segments * SEGMENT_BYTES);
    let shortage = format!(
        "{shown} has {} of free space; the migration needs at least {}, and should have {}",
        size(free),
        size(least),
        size(wanted)
    );
    if free < least {
        report.error(Topic::Disk, shortage);
    } else if free < wanted {
        report.warn(Topic::Disk, shortage);
    }
}

fn check_quota(config: &Config, migration: &Migration, report: &mut Report) {
    let Some(quota) = config.quota_backend_bytes else { return };
    let bytes = migration.database.size.file_bytes;
    let message = format!(
        "the database will have about {}, and puts fail at the quota of {}: raise --quota-backend-bytes or compact the history",
        size(bytes),
        size(quota)
    );
    // With the alarm, etcd refuses puts already.
    if bytes >= quota && !migration.state.has_alarm(AlarmType::Nospace) {
        report.error(Topic::Quota, message);
    } else if bytes >= quota / 10 * 9 {
        report.warn(Topic::Quota, message);
    }
}
