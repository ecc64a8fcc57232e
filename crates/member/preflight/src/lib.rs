//! Pre-flight check: a dry run of a member's start, for `etcdutl check`.
//!
//! The real files are only read, without a lock on etcd's files: the start's code opens the log and
//! converts the database, and its writes are discarded. Then that code runs for real, on a sample
//! of the data in a scratch directory on the same volume. It listens on no port.
//!
//! | file | checks |
//! |---|---|
//! | `settings.rs`, `certificates.rs` | the files that the configuration names |
//! | `data.rs` | the log, the conversion of the database, and the state that results |
//! | `trial.rs`, `scratch.rs` | the start itself, with its file operations |
//! | `resources.rs` | disk, memory, time and quota |
//! | `clients.rs` | the calls that etcd serves and retcd refuses |
//! | `installers.rs` | installers that open the database themselves |
//! | `deployment/` | nothing: it reads the settings of a process or a static pod |
//! | `outlook.rs` | nothing: it describes the changes in behavior and the rollback |

mod certificates;
mod clients;
mod data;
mod deployment;
mod installers;
mod outlook;
mod report;
mod resources;
mod scratch;
mod settings;
mod trial;

use std::io;
use std::path::{Path, PathBuf};

use retcd_config::{Diagnosis, Sources, host};
use retcd_ports::runtime;
use retcd_startup::bootstrap;
use retcd_storage::data_dir::Layout;

pub use self::clients::newly_refused_calls;
use self::data::Examined;
pub use self::deployment::{Deployment, Mounts};
pub use self::report::{Contents, Estimate, Finding, Report, Topic};
use self::scratch::Scratch;

/// The data to check. By default it is the data directory of the configuration.
#[derive(Debug, Default)]
pub struct Target {
    /// A snapshot that will be restored to the data directory.
    pub snapshot: Option<PathBuf>,
    /// Overrides the configuration, to check a copy.
    pub data_dir: Option<PathBuf>,
    /// Overrides the configuration, to check a copy.
    pub wal_dir: Option<PathBuf>,
    /// The memory that the member may use. By default, that of this process.
    pub memory_bytes: Option<u64>,
    /// Set if the paths of the configuration are those inside a pod.
    pub mounts: Option<Mounts>,
}

/// Predicts whether a member with this configuration starts on the target's data.
///
/// # Errors
/// There are not enough threads or file descriptors. All other problems are in the report.
pub fn check(sources: &Sources<'_>, target: Target) -> io::Result<Report> {
    let runtime = runtime::new()?;
    let mut report = Report::default();
    let read_file = |path: &Path| match &target.mounts {
        Some(mounts) => (sources.read_file)(&mounts.host_path(path).map_err(io::Error::other)?),
        None => (sources.read_file)(path),
    };
    let Diagnosis { config, errors } = retcd_config::diagnose(&Sources {
        arguments: sources.arguments.clone(),
        variables: sources.variables.clone(),
        read_file: &read_file,
        default_host: sources.default_host,
    });
    for error in errors {
        report.error(Topic::Settings, error);
    }
    let Some(mut config) = config else {
        report.error(
            Topic::Data,
            "the data was not checked, because the arguments do not configure a member",
        );
        return Ok(report);
    };
    installers::check(&config.data_dir, &mut report);
    if let Some(mounts) = &target.mounts
        && report.require(Topic::Settings, mounts.translate(&mut config)).is_none()
    {
        return Ok(report);
    }
    let is_copy = target.data_dir.as_ref().is_some_and(|dir| *dir != config.data_dir);
    config.data_dir = target.data_dir.unwrap_or(config.data_dir);
    installers::check(&config.data_dir, &mut report);
    config.wal_dir = target.wal_dir.or(config.wal_dir);
    report.path = Some(target.snapshot.as_ref().unwrap_or(&config.data_dir).display().to_string());

    let keys = settings::check(&config, &mut report);
    let Examined { migration, sample, lock: _lock } = match &target.snapshot {
        Some(path) => data::check_snapshot(path, &config, &keys, &mut report),
        None => data::check_data_dir(&config, &keys, &mut report),
    };
    let layout = Layout::new(&config.data_dir, config.wal_dir.clone());
    scratch::remove_leftovers(&layout);
    let scratch = if migration.is_some() || sample.is_some() {
        let is_copy = is_copy && target.snapshot.is_none();
        resources::check_access(&config, is_copy, &mut report);
        trial::scratch(&layout, is_copy, &mut report)
    } else {
        Scratch::elsewhere(&layout)
    };
    let dialer = runtime.block_on(certificates::check(&config, scratch.as_ref(), &mut report));
    if target.snapshot.is_some() {
        // The restore chooses the ID.
        config.joining.cluster_id = None;
    }
    let copies_source = sample.as_ref().zip(scratch.as_ref()).is_some_and(|(sample, scratch)| {
        trial::start(&config, sample, scratch, &keys, &runtime, &mut report)
    });
    let is_untried = scratch.is_none();
    // Its space must count as free.
    drop(scratch);
    if let Some(migration) = migration {
        if let Some(dialer) = dialer.filter(|_| !config.force_new_cluster) {
            let probe = bootstrap::refuse_old_members(&migration.old_peers, None, &dialer);
            report.require(Topic::OldMember, runtime.block_on(probe));
        }
        let memory_bytes = target.memory_bytes.unwrap_or_else(host::memory_bytes);
        resources::check(&config, &migration, copies_source, memory_bytes, &mut report);
        outlook::describe(&config, &migration, &mut report);
        clients::check(&config, &migration.state, &mut report);
    }
    if is_untried && report.is_safe() {
        report.error(Topic::Disk, "the start was not tried: set TMPDIR to a writable directory");
    }
    Ok(report)
}

/// `path` if it exists, or else the directory in which its first missing component would be created.
fn existing_ancestor(path: &Path) -> &Path {
    path.ancestors().find(|it| it.exists()).unwrap_or_else(|| Path::new("."))
}

/// Checks that this user may write `path`, or create it with its missing parents.
fn check_creatable(path: &Path) -> io::Result<()> {
    let existing = existing_ancestor(path);
    // The dot requires a directory that may be entered.
    let is_dir = existing != path || path.is_dir();
    check_writable(&if is_dir { existing.join(".") } else { path.to_owned() })
}

/// Asks the kernel whether this user may write `path`.
fn check_writable(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::access(path, rustix::fs::Access::WRITE_OK)?)
}
