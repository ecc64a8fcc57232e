//! The sandbox of a story: a mount namespace for its disks, and a network namespace so that no default address such as
//! `localhost:2380` reaches another program on the machine. Without the privilege for these, steps that need them are skipped.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

/// Set for a process in a sandbox.
const MARK: &str = "ETCD_LIFECYCLE_SANDBOX";

pub(crate) const NEEDS: &str = "root, unshare and ip, for namespaces";

static IS_AVAILABLE: LazyLock<bool> = LazyLock::new(|| {
    let mut probe = unshared(Path::new("true"));
    probe.stderr(Stdio::null()).status().is_ok_and(|status| status.success())
});

/// A command that runs a program in a new sandbox if possible.
pub(crate) fn command(program: &Path) -> Command {
    if *IS_AVAILABLE { unshared(program) } else { Command::new(program) }
}

fn unshared(program: &Path) -> Command {
    let mut command = Command::new("unshare");
    let script = r#"PATH=$PATH:/usr/sbin:/sbin ip link set lo up && exec "$0" "$@""#;
    command.args(["--mount", "--net", "sh", "-c", script]);
    command.arg(program).env(MARK, "1");
    command
}

pub(crate) fn is_inside() -> bool {
    std::env::var_os(MARK).is_some()
}

/// A mount in the sandbox, until it is dropped.
#[derive(Debug)]
pub(crate) struct Mount(PathBuf);

impl Mount {
    /// An empty disk of this size, in memory.
    pub(crate) fn small_disk(dir: &Path, megabytes: u32) -> Self {
        let size = format!("size={megabytes}m");
        mount(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "none"]).arg(dir));
        Mount(dir.to_owned())
    }

    /// Covers `target` with the file `source`.
    pub(crate) fn file(source: &Path, target: &Path) -> Self {
        mount(Command::new("mount").arg("--bind").args([source, target]));
        Mount(target.to_owned())
    }

    pub(crate) fn read_only(dir: &Path) -> Self {
        mount(Command::new("mount").args(["--bind", "-o", "ro"]).args([dir, dir]));
        Mount(dir.to_owned())
    }
}

fn mount(command: &mut Command) {
    assert!(is_inside(), "only a sandbox gets mounts");
    assert!(command.status().is_ok_and(|status| status.success()), "{command:?} fails");
}

impl Drop for Mount {
    fn drop(&mut self) {
        // After a failure the mount still ends with the namespace.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
