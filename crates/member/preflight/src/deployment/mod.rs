//! [`Deployment`]: how a member is started, read from its process or its static pod manifest.

mod manifest;
mod mounts;
#[cfg(target_os = "linux")]
mod process;

use std::collections::BTreeMap;
use std::path::Path;

pub use self::mounts::Mounts;
use crate::installers;

/// It has no `Debug`, because arguments and variables may hold secrets.
pub struct Deployment {
    /// Without the name of the program.
    pub arguments: Vec<String>,
    pub variables: BTreeMap<String, String>,
    /// The memory that the member may use.
    pub memory_bytes: u64,
    pub mounts: Option<Mounts>,
    /// The member's user, if that is not root and this process has not switched to it.
    pub other_user: Option<u32>,
}

impl Deployment {
    /// Reads a pod manifest in YAML or JSON.
    ///
    /// # Errors
    /// It is not a pod that runs etcd, or its settings are known only at run time.
    pub fn of_manifest(path: &Path) -> Result<Self, String> {
        let bytes = std::fs::read(path).map_err(|error| error.to_string());
        let deployment = bytes.and_then(|bytes| manifest::read(&bytes));
        deployment.map_err(|error| format!("manifest {}: {error}", path.display()))
    }

    /// Reads a running process, and **permanently** adopts its working directory and, as root, its
    /// root directory and user. Call this before any thread is started.
    ///
    /// # Errors
    /// The process does not exist, is not etcd, or may not be inspected.
    pub fn enter_process(pid: u32) -> Result<Self, String> {
        #[cfg(target_os = "linux")]
        let deployment = process::enter(pid);
        #[cfg(not(target_os = "linux"))]
        let deployment: Result<Self, &str> = Err("--pid needs Linux");
        deployment.map_err(|error| format!("process {pid}: {error}"))
    }
}

/// Checks that the first word of a command line is an etcd server, possibly renamed.
fn require_etcd(program: &str) -> Result<(), String> {
    let name = program.rsplit('/').next().unwrap_or_default();
    let installers = [("rke2", "RKE2"), ("k3s", "k3s"), ("etcd-wrapper", "Gardener")];
    if let Some((_, installer)) = installers.iter().find(|(it, _)| name.starts_with(it)) {
        return Err(installers::refusal(installer));
    }
    if name.contains("etcd") && !["ctl", "utl", ".sh"].iter().any(|it| name.contains(it)) {
        return Ok(());
    }
    Err(format!("it runs {name:?}, not etcd: give --pid the ID of the etcd process itself"))
}
