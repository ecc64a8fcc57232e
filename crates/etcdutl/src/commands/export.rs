//! `export`: converts a data directory of our server to one of etcd's.

use std::path::Path;

use retcd_command_line::{Action, Command, EXTRA, Failure, Flag, Invocation};
use retcd_conversion::{Version, export};
use retcd_storage::data_dir::Layout;
use retcd_storage::encryption::KeyId;

use super::migrate::parse_version;
use super::restore::is_missing_or_empty;
use crate::file::{lock_member, require_exists};
use crate::growth::Growth;
use crate::{keys, log};

const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

pub(super) const COMMAND: Command = Command {
    short: "Converts a retcd data directory to etcd's format",
    flags: &[
        Flag::text("data-dir", "", "data directory of a stopped member").required(),
        Flag::text("wal-dir", "", "WAL directory, if it is separate"),
        Flag::text("output-dir", "", "data directory to create").required(),
        Flag::text("target-version", "3.7", "etcd version that will use the export"),
        Flag::int(
            "quota-backend-bytes",
            "backend quota of the target etcd; a larger database is refused",
        ),
    ],
    ..Command::new("export", EXTRA, Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let flags = &invocation.flags;
    let target = parse_version(flags.text("target-version"))?;
    if target > Version::OWN {
        let message =
            format!("target version {target:?} not supported", target = target.to_string());
        return Err(Failure::bad_args(message));
    }
    let from = Layout::new(flags.text("data-dir"), Some(flags.text("wal-dir").into()));
    require_exists(&from.backend_path())?;
    let output_dir = flags.text("output-dir");
    if !is_missing_or_empty(Path::new(output_dir)) {
        let message = format!("output-dir {output_dir:?} not empty or could not be read");
        return Err(Failure::error(&message));
    }
    let keys = keys::read(invocation)?;
    let (from, _lock) = lock_member(&from, invocation)?;
    let to = Layout::new(output_dir, None);
    let size = from.layout().backend_path().metadata().map_or(0, |file| file.len());
    let growth = Growth::of("export", &to.snap_dir(), size);
    let quota = flags.int("quota-backend-bytes");
    let quota_bytes = u64::try_from(quota).ok().filter(|bytes| *bytes > 0).unwrap_or(u64::MAX);
    let exported =
        export(&from, &to, target, quota_bytes, &keys).map_err(|error| Failure::error(&error))?;
    drop(growth);
    let data_dir = from.layout().data_dir().display().to_string();
    log::info("exported", &[("data-dir", &data_dir), ("output-dir", output_dir)]);
    if quota == 0 && exported.database_bytes > DEFAULT_QUOTA_BYTES {
        log::warn(
            "the database exceeds etcd's default quota; start etcd with a larger --quota-backend-bytes",
            &[("database-bytes", &exported.database_bytes.to_string())],
        );
    }
    if exported.has_dropped_limits {
        log::warn(
            "the limits are not exported, since etcd has none",
            &[("output-dir", output_dir)],
        );
    }
    if keys.current() != KeyId::NONE {
        log::warn(
            "the export is not encrypted, since etcd could not read it",
            &[("output-dir", output_dir)],
        );
    }
    Ok(())
}
