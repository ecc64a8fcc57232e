//! Pre-flight check: a dry run of a member's start, for `etcdutl check`.
//!
//! It calls the functions of the real start, but collects their errors. It changes no file, takes no lock on etcd's files and binds no port. A new
//! refusal in `server/src/server/start.rs` or [`retcd_startup`] needs a call here.
//!
//! | file | checks |
//! |---|---|
//! | `settings.rs`, `certificates.rs` | the files that the configuration names |
//! | `data.rs` | the log, the conversion of the database, and the state that results |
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
mod settings;

use std::io;
use std::path::{Path, PathBuf};

use retcd_config::{Diagnosis, Sources, host};
use retcd_ports::runtime;
use retcd_startup::bootstrap;

pub use self::clients::newly_refused_calls;
pub use self::deployment::{Deployment, Mounts};
pub use self::report::{Contents, Estimate, Finding, Report, Topic};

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
    let dialer = runtime.block_on(certificates::check(&config, &mut report));
    let migration = match &target.snapshot {
        Some(path) => data::check_snapshot(path, &config, &keys, &mut report),
        None => data::check_data_dir(&config, &keys, &mut report),
    };
    let Some(migration) = migration else { return Ok(report) };
    if let Some(dialer) = dialer.filter(|_| !config.force_new_cluster) {
        let probe = bootstrap::refuse_old_members(&migration.old_peers, &config, &dialer);
        report.require(Topic::OldMember, runtime.block_on(probe));
    }
    resources::check_access(&config, is_copy && !migration.is_restore, &mut report);
    let memory_bytes = target.memory_bytes.unwrap_or_else(host::memory_bytes);
    resources::check(&config, &migration, memory_bytes, &mut report);
    outlook::describe(&config, &migration, &mut report);
    clients::check(&config, &migration.state, &mut report);
    Ok(report)
}

/// `path` if it exists, or else the directory in which its first missing component would be created.
fn existing_ancestor(path: &Path) -> &Path {
    path.ancestors().find(|it| it.exists()).unwrap_or_else(|| Path::new("."))
}

/// Asks the kernel whether this user may write `path`.
fn check_writable(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::access(path, rustix::fs::Access::WRITE_OK)?)
}
