//! `check`: predicts whether a migration from etcd succeeds. The server's [`preflight`] module does the checks.

mod text;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use retcd_command_line::progress::Progress;
use retcd_command_line::{Action, Command, EXTRA, Exit, Failure, Flag, Invocation, write_out};
use retcd_config::Sources;
use retcd_preflight::{self as preflight, Deployment, Report, Target, Topic};
use retcd_storage::data_dir::is_bbolt;

use super::restore::{SKIP_HASH_CHECK, check_hash};
use crate::file::{lock_if_converted, path_of};
use crate::keys::{KEY_COMMAND, KEY_FILE};
use crate::print::Format;

const DATA_DIR: Flag = Flag::text("data-dir", "", "etcd's data directory");
const WAL_DIR: Flag = Flag::text("wal-dir", "", "etcd's WAL directory, if it is separate");
const CONFIG_FILE: Flag = Flag::text("config-file", "", "etcd's configuration file");
const PID: Flag = Flag::text("pid", "", "take the settings from this etcd process");
const MANIFEST: Flag =
    Flag::text("manifest", "", "take the settings from this static pod manifest");

pub(super) const COMMAND: Command = Command {
    operands: "[snapshot] [--] [etcd's flags]",
    short: "Checks whether etcd's data and settings can migrate to retcd",
    long: "Checks whether etcd's data and settings can migrate to retcd. It tries the start in a scratch directory, changes no file, and works while etcd runs. The exit code is 0 \
           only if the migration is safe.\n\n\
           It takes etcd's flags, ETCD_* variables or configuration file. Before --, --data-dir and --wal-dir override these settings.\n\n  \
           etcdutl check --pid 1234 -- --hold-cluster-version\n  \
           etcdutl check --data-dir /var/lib/etcd --quota-backend-bytes 8589934592\n  \
           etcdutl check --data-dir /mnt/copy -- etcd --config-file /etc/etcd.yaml\n  \
           etcdutl check snapshot.db -w json",
    flags: &[PID, MANIFEST, DATA_DIR, WAL_DIR, CONFIG_FILE, SKIP_HASH_CHECK],
    takes_files: true,
    takes_other_flags: true,
    ..Command::new("check", EXTRA, Action::Run(run))
};

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let format = Format::of(invocation)?;
    if !matches!(format, Format::Simple | Format::Json) {
        return Err(Failure::new(
            Exit::BadFeature,
            "check supports the output formats simple and json",
        ));
    }
    let report = examine(invocation)?;
    let output = if matches!(format, Format::Json) {
        let mut json = serde_json::json!(report);
        json["safe"] = report.is_safe().into();
        format!("{json}\n")
    } else {
        text::render(&report)
    };
    write_out(output.as_bytes())?;
    if report.is_safe() { Ok(()) } else { Err(Failure::silent(Exit::Error)) }
}

fn examine(invocation: &Invocation) -> Result<Report, Failure> {
    let (mut target, arguments) = read_arguments(invocation)?;
    let snapshot = target.snapshot.clone();
    let _lock = match snapshot.as_deref().map(lock_if_converted).transpose() {
        Ok(lock) => lock,
        Err(error) => return Ok(Report::of_error(Topic::Data, error)),
    };
    // Finding the default host opens a socket, and only affects the advertised URLs.
    let mut sources = Sources { arguments, default_host: &|| None, ..Sources::of_process() };
    let other_user = match read_deployment(invocation, &target)? {
        Some(Ok(Deployment { arguments, variables, memory_bytes, mounts, other_user })) => {
            sources.arguments.splice(..0, arguments);
            sources.variables = variables;
            (target.memory_bytes, target.mounts) = (Some(memory_bytes), mounts);
            other_user
        }
        Some(Err(error)) => return Ok(Report::of_error(Topic::Settings, error)),
        None => None,
    };
    // Not earlier: with `--pid`, only later threads get the IDs of that process.
    let progress = Progress::elapsed("check");
    let mut report = preflight::check(&sources, target).map_err(|error| Failure::error(&error))?;
    drop(progress);
    if let Some(user) = other_user {
        let text = format!("the pod runs as user {user}, whose file access only --pid can test");
        report.warn(Topic::Disk, text);
    }
    let data_dir = invocation.flags.text(DATA_DIR.name);
    if let Some(path) = snapshot {
        report.require(Topic::Data, check_hash(&path, invocation.flags.bool(SKIP_HASH_CHECK.name)));
    } else if !data_dir.is_empty()
        && report.path.as_ref().is_some_and(|it| Path::new(it) != Path::new(data_dir))
    {
        report.warn(Topic::Settings, format!("{data_dir} was not checked, since the configuration file overrides --data-dir; to check it, put `--` after the flag"));
    }
    Ok(report)
}

/// Reads `--pid` or `--manifest`, if one is given. The inner error belongs in the report.
fn read_deployment(
    Invocation { flags, .. }: &Invocation,
    target: &Target,
) -> Result<Option<Result<Deployment, String>>, Failure> {
    let given = |flag: &Flag| flags.is_changed(flag.name).then(|| flags.text(flag.name));
    match (given(&PID), given(&MANIFEST), &target.snapshot) {
        (None, None, _) => Ok(None),
        (None, Some(path), None) => Ok(Some(Deployment::of_manifest(path.as_ref()))),
        (Some(text), None, None) => {
            let pid = text.trim().parse().map_err(|_| {
                Failure::bad_args(format!("--pid needs the ID of one running etcd, not {text:?}"))
            })?;
            Ok(Some(Deployment::enter_process(pid)))
        }
        _ => Err(Failure::bad_args("give only one process ID, manifest or snapshot")),
    }
}

/// Splits the command line into the data to check and etcd's arguments.
fn read_arguments(invocation: &Invocation) -> Result<(Target, Vec<String>), Failure> {
    let Invocation { flags, args, dash, .. } = invocation;
    let (before, after) = args.split_at(dash.unwrap_or(args.len()));
    let (mut before, mut after) = (before.iter().peekable(), after.iter().peekable());
    let is_operand = |arg: &[u8]| !arg.starts_with(b"-");
    let snapshot =
        before.next_if(|arg| is_operand(arg) && !is_program(&path_of(arg))).map(|arg| path_of(arg));
    if let Some(dir) = snapshot.as_ref().filter(|path| path.is_dir()) {
        return Err(Failure::bad_args(format!("{} is a directory: use --data-dir", dir.display())));
    }
    before.next_if(|arg| is_operand(arg) && is_program(&path_of(arg)));
    after.next_if(|arg| is_operand(arg));

    let given = |flag: &Flag| flags.is_changed(flag.name).then(|| flags.text(flag.name));
    let mut target = Target { snapshot, ..Target::default() };
    let mut passed = vec![CONFIG_FILE, KEY_FILE, KEY_COMMAND];
    if dash.is_some() || flags.is_changed(PID.name) || flags.is_changed(MANIFEST.name) {
        target.data_dir = given(&DATA_DIR).map(PathBuf::from);
        target.wal_dir = given(&WAL_DIR).map(PathBuf::from);
    } else {
        passed.extend([DATA_DIR, WAL_DIR]);
    }
    let passed = passed.iter().filter_map(|flag| Some(format!("--{}={}", flag.name, given(flag)?)));
    let others = before.chain(after).map(|arg| String::from_utf8_lossy(arg).into_owned());
    Ok((target, passed.chain(others).collect()))
}

/// Whether an operand is the first word of a pasted command line. That program may exist only in a container.
fn is_program(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    match path.metadata() {
        Ok(file) if file.is_dir() => path.as_os_str() == "etcd",
        Ok(file) => {
            name == "etcd"
                && file.permissions().mode() & 0o111 != 0
                && !is_bbolt(path).unwrap_or(false)
        }
        Err(_) => name == "etcd",
    }
}
