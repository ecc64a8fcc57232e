//! Pre-flight check: a dry run of a member's start, for `etcdutl check`.
//!
//! It calls the functions of the real start, but collects their errors. It changes no file, takes no lock and binds no port. A new
//! refusal in `server/src/server/start.rs` or [`retcd_startup`] needs a call here.
//!
//! | file | checks |
//! |---|---|
//! | `settings.rs`, `certificates.rs` | the files that the configuration names |
//! | `data.rs` | the log, the conversion of the database, and the state that results |
//! | `resources.rs` | disk, memory, time and quota |
//! | `outlook.rs` | nothing: it describes the changes in behavior and the rollback |

mod certificates;
mod data;
mod outlook;
mod report;
mod resources;
mod settings;

use std::io;
use std::path::{Path, PathBuf};

use retcd_config::{Diagnosis, Sources};
use retcd_ports::runtime;
use retcd_startup::bootstrap;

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
}

/// Predicts whether a member with this configuration starts on the target's data.
///
/// # Errors
/// There are not enough threads or file descriptors. All other problems are in the report.
pub fn check(sources: &Sources<'_>, target: Target) -> io::Result<Report> {
    let runtime = runtime::new()?;
    let mut report = Report::default();
    let Diagnosis { config, errors } = retcd_config::diagnose(sources);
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
    config.data_dir = target.data_dir.unwrap_or(config.data_dir);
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
    resources::check(&config, &migration, &mut report);
    outlook::describe(&config, &migration, &mut report);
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
