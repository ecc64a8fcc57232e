//! `migrate`: changes the storage version that a member's database records.
//!
//! So far the versions differ only in that record: a database of 3.5 has none.

use retcd_api::raftpb::EntryType;
use retcd_command_line::progress::{Progress, Unit};
use retcd_command_line::{Action, Command, Failure, Flag, Invocation};
use retcd_conversion::{Version, applied_index_in, open_stored, rewrite};
use retcd_go_format::number::parse_int;
use retcd_state_machine::backend::{Backend, Batch, Change};
use retcd_state_machine::entry::decode_request;
use retcd_state_machine::schema::{Bucket, meta};
use retcd_storage::backend::{LmdbBackend, Options};
use retcd_storage::data_dir::{Layout, is_bbolt};
use retcd_storage::encryption::Keys;
use retcd_storage::fs::RealFs;
use retcd_storage::wal;

use crate::file::{lock_dir, lock_to_write, require_exists};
use crate::{keys, log, progress};

pub(super) const COMMAND: Command = Command {
    short: "Changes the storage version of a data directory, for another version of etcd",
    flags: &[
        Flag::text("data-dir", "", "data directory, which must not be in use").required(),
        Flag::text("target-version", "", "target storage version, at least 3.5, as \"X.Y\": 3.6")
            .required(),
        Flag::bool("force", "set the version even if the migration fails (unsafe)"),
    ],
    ..Command::new("migrate", "", Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let target = parse_version(invocation.flags.text("target-version"))?;
    let layout = Layout::new(invocation.flags.text("data-dir"), None);
    let path = layout.backend_path();
    require_exists(&path)?;
    let _lock = lock_dir(&layout, invocation)?;
    let is_etcds = is_bbolt(&path).map_err(|error| Failure::error(&error))?;
    let _lock = is_etcds.then(|| lock_to_write(&path, invocation)).transpose()?;
    let keys = keys::read(invocation)?;
    let stored = open_stored(&path, &keys).map_err(|error| Failure::error(&error))?;
    let stored = stored.ok_or_else(|| Failure::error(&"invalid database"))?;
    let backend = &*stored;
    let current = stored_version(backend)?;
    if current == target {
        let version = current.to_string();
        log::info("storage version up-to-date", &[("storage-version", &version)]);
        return Ok(());
    }
    let minimum = minimum_version(&layout, backend, &keys)
        .inspect_err(|_| log::error("Failed to finalize config", &[]))?;
    match check(current, target, minimum) {
        Ok(()) => {
            log::info("updated storage version", &[("new-storage-version", &target.stored())]);
        }
        Err(refusal) if invocation.flags.bool("force") => {
            log::info("normal migrate failed, trying with force", &[("error", &refusal)]);
            let version = target.to_string();
            log::warn("forcefully set storage version", &[("storage-version", &version)]);
        }
        Err(refusal) => return Err(Failure::error(&refusal)),
    }
    let value = (target >= Version::V3_6).then(|| target.stored().into_bytes());
    if is_etcds {
        let change = (meta::STORAGE_VERSION, value.as_deref());
        let size = path.metadata().map_or(0, |file| file.len());
        let written = Progress::on_terminal("migrate", Unit::Bytes, size).with_upper_bound();
        let _progress = progress::of_directory(written, &layout.snap_dir());
        return rewrite(&path, Some(change)).map(drop).map_err(|error| Failure::error(&error));
    }
    let change = Change { bucket: Bucket::Meta, key: meta::STORAGE_VERSION.to_vec(), value };
    let batch = Batch { changes: vec![change], ..Batch::default() };
    drop(stored);
    let backend = LmdbBackend::open(&path, Options::with_keys(&keys));
    backend
        .map_err(|error| Failure::error(&error))?
        .commit(&batch)
        .map_err(|error| Failure::error(&error))
}

/// Reads `X.Y`.
pub(super) fn parse_version(text: &str) -> Result<Version, Failure> {
    let Some((major, minor)) = text.split_once('.').filter(|(_, rest)| !rest.contains('.')) else {
        let message = format!("wrong target version format, expected \"X.Y\", got {text:?}");
        return Err(Failure::bad_args(message));
    };
    let number = |text: &str| {
        let number = parse_int(text, 10).map(|number| u32::try_from(number).unwrap_or(0));
        number
            .map_err(|error| Failure::bad_args(format!("failed to parse target version: {error}")))
    };
    let version = Version { major: number(major)?, minor: number(minor)? };
    if version < Version::V3_5 {
        let message = format!("target version \"{version}\" not supported. Minimal \"3.5\"");
        return Err(Failure::bad_args(message));
    }
    Ok(version)
}

fn stored_version(backend: &dyn Backend) -> Result<Version, Failure> {
    let get = |key| backend.get(Bucket::Meta, key).map_err(|error| Failure::error(&error));
    if let Some(stored) = get(meta::STORAGE_VERSION)? {
        let text = String::from_utf8_lossy(&stored).into_owned();
        return text
            .parse()
            .map_err(|()| Failure::error(&format!("the storage version {text:?} is not valid")));
    }
    if get(meta::TERM)?.is_some() {
        return Ok(Version::V3_5);
    }
    log::error(
        "failed to detect storage version. Please make sure you are using data dir from etcd v3.5 and older",
        &[],
    );
    Err(Failure::error(&"missing term information"))
}

/// The oldest version of etcd that can read all log entries after the last snapshot; `None` if every version can.
fn minimum_version(
    layout: &Layout,
    backend: &dyn Backend,
    keys: &Keys,
) -> Result<Option<Version>, Failure> {
    let applied = applied_index_in(backend).map_err(|error| Failure::error(&error))?;
    let failed = |error: wal::Error| Failure::error(&format!("failed to read wal: {error}"));
    let dir = layout.wal_dir();
    let valid = wal::valid_snapshots(&RealFs, &dir, applied).map_err(failed)?;
    let from = valid.last().cloned().unwrap_or_default();
    let log = wal::read(&RealFs, &dir, &from, keys).map_err(failed)?;
    let mut minimum = None;
    for entry in log.entries.iter().filter(|entry| entry.r#type() == EntryType::EntryNormal) {
        let request = decode_request(&entry.data).map_err(|error| {
            Failure::error(&format!("failed to decode log entry {}: {error}", entry.index))
        })?;
        // The only request added since 3.5; etcd has it to test downgrades.
        if let Some(test) = request.and_then(|request| request.downgrade_version_test) {
            let version = test.ver.parse().unwrap_or(Version::V3_6);
            minimum = minimum.max(Some(version.max(Version::V3_6)));
        }
    }
    Ok(minimum)
}

/// Whether the storage can change from one version to the other; an error names the reason as etcd does.
fn check(current: Version, target: Version, minimum: Option<Version>) -> Result<(), String> {
    let impossible = |reason: String| Err(format!("cannot create migration plan: {reason}"));
    if current.major != target.major {
        return impossible("changing major storage version is not supported".to_owned());
    }
    if current > Version::NEWEST || target > Version::OWN {
        let is_upgrade = target > current;
        let unknown = if is_upgrade { next_minor(current.max(Version::OWN)) } else { current };
        return impossible(format!("version \"{}\" is not supported", unknown.stored()));
    }
    match minimum {
        Some(minimum) if target < current && target < minimum => Err(format!(
            "cannot downgrade storage, WAL contains newer entries, as the target version ({}) is lower than the version ({}) \
             detected from WAL logs",
            target.stored(),
            minimum.stored()
        )),
        _ => Ok(()),
    }
}

fn next_minor(version: Version) -> Version {
    Version { minor: version.minor + 1, ..version }
}
