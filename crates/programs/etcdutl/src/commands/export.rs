//! `export`: converts a data directory of our server to one of etcd's.

use retcd_command_line::progress::{Progress, Unit};
use retcd_command_line::{Action, Command, EXTRA, Failure, Flag, Invocation};
use retcd_conversion::{
    Error, Obstacle, Target, Version, etcd_version_of, export, export_in_place,
};
use retcd_storage::data_dir::Layout;
use retcd_storage::encryption::KeyId;

use super::migrate::parse_version;
use super::restore::ACCEPT_LOSS;
use crate::file::{lock_member, require_exists};
use crate::unfinished::NewMember;
use crate::{keys, log, progress};

pub(super) const COMMAND: Command = Command {
    short: "Converts a retcd data directory to etcd's format",
    flags: &[
        Flag::text("data-dir", "", "data directory of a stopped member").required(),
        Flag::text("wal-dir", "", "WAL directory, if it is separate"),
        Flag::text("output-dir", "", "data directory to create"),
        Flag::bool("in-place", "replace the member's files instead; safe to interrupt and repeat"),
        Flag::text(
            "target-version",
            "3.7",
            "etcd version that will use the export; a migrated member defaults to the one it came from",
        ),
        Flag::int(
            "quota-backend-bytes",
            "backend quota of the target etcd, negative for none; defaults to the one that a migrated member came with, or else to the member's own",
        ),
        ACCEPT_LOSS,
    ],
    ..Command::new("export", EXTRA, Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let flags = &invocation.flags;
    let (data_dir, is_in_place) = (flags.text("data-dir"), flags.bool("in-place"));
    let output_dir = match (flags.text("output-dir"), is_in_place) {
        ("", true) => data_dir,
        ("", false) => {
            return Err(Failure::error(&"either --output-dir or --in-place is required"));
        }
        (_, true) => return Err(Failure::bad_args("--output-dir conflicts with --in-place")),
        (dir, false) => dir,
    };
    let target = target(invocation)?;
    let from = Layout::new(data_dir, Some(flags.text("wal-dir").into()));
    require_exists(&from.backend_path())?;
    let to = Layout::new(output_dir, None);
    let new =
        (!is_in_place).then(|| NewMember::begin(&to, "output-dir", invocation)).transpose()?;
    let keys = keys::read(invocation)?;
    let (from, _lock) = lock_member(&from, invocation)?;
    let size = from.layout().backend_path().metadata().map_or(0, |file| file.len());
    let written = Progress::new("export", Unit::Bytes, size);
    let result = if let Some(new) = &new {
        let _progress = progress::of_directory(written, &new.staging().snap_dir());
        export(&from, new.staging(), target, &keys)
    } else {
        let _progress = progress::of_directory(written, &to.snap_dir().join("export"));
        export_in_place(&from, target, &keys)
    };
    let exported = match result {
        Err(Error::NothingToExport { .. }) if is_in_place => {
            return confirm_exported(from.layout(), target);
        }
        result => result.map_err(|error| Failure::error(&error))?,
    };
    new.map_or(Ok(()), NewMember::commit)?;
    log::info("exported", &[("data-dir", data_dir), ("output-dir", output_dir)]);
    let warn = |message: &str| log::warn(message, &[("output-dir", output_dir)]);
    exported.ignored.iter().for_each(|obstacle| warn(&consequence(obstacle)));
    if !is_in_place && !flags.text("wal-dir").is_empty() {
        warn("the exported WAL is in member/wal; move it to etcd's --wal-dir, or drop that flag");
    }
    if exported.is_log_end_lost {
        warn(
            "the end of the WAL is cut off or damaged, so the member's last writes may be missing",
        );
    }
    if exported.has_dropped_limits {
        warn("the limits are not exported, since etcd has none");
    }
    if keys.current() != KeyId::NONE {
        warn("the export is not encrypted, since etcd could not read it");
    }
    Ok(())
}

fn target(invocation: &Invocation) -> Result<Target, Failure> {
    let flags = &invocation.flags;
    let version = parse_version(flags.text("target-version"))?;
    if version > Version::OWN {
        return Err(Failure::bad_args(format!("target version \"{version}\" not supported")));
    }
    let quota = flags.int("quota-backend-bytes");
    Ok(Target {
        version: flags.is_changed("target-version").then_some(version),
        quota_bytes: (quota != 0).then(|| u64::try_from(quota).unwrap_or(u64::MAX)),
        accepts_loss: flags.bool(ACCEPT_LOSS.name),
    })
}

/// A repeated export succeeds, unless it names an etcd that cannot open the files.
fn confirm_exported(layout: &Layout, target: Target) -> Result<(), Failure> {
    let version =
        etcd_version_of(&layout.backend_path()).map_err(|error| Failure::error(&error))?;
    let state = format!("the data directory is in the format of etcd {version}");
    if target.version.is_some_and(|it| it < version) {
        return Err(Failure::error(&format!(
            "{state}; start and stop retcd on it, and export again"
        )));
    }
    log::info(&state, &[("data-dir", &layout.data_dir().display().to_string())]);
    Ok(())
}

/// What remains to be done about an obstacle that the export has ignored.
fn consequence(obstacle: &Obstacle) -> String {
    match obstacle {
        Obstacle::ClusterVersion { origin, .. } => {
            format!(
                "the cluster version is lowered to {origin}; export all members before you start any"
            )
        }
        Obstacle::Learners { learners, .. } => format!("etcd needs --max-learners={learners}"),
        Obstacle::Alarm(alarm) => {
            format!("etcd rejects writes until the {} alarm is disarmed", alarm.as_str_name())
        }
        other => other.to_string(),
    }
}
