//! Mounts in a story's sandbox: small disks, read-only disks and replaced files.

use std::path::{Path, PathBuf};
use std::process::Command;

use retcd_testkit::sandbox;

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
    assert!(sandbox::is_inside(), "only a sandbox gets mounts");
    assert!(command.status().is_ok_and(|status| status.success()), "{command:?} fails");
}

impl Drop for Mount {
    fn drop(&mut self) {
        // After a failure the mount still ends with the namespace.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
