//! Disks of their own for single tests: a small one, which can be filled up, and one that can hang.
//!
//! The test program starts again for the one test, in a mount namespace of its own. That needs root on Linux; others skip
//! the test.

use std::path::Path;
use std::process::Command;

use crate::skip::skip_without;

/// The extension of a file beside the disk, which shows that the test has started on it.
const STARTED: &str = "started";

/// Runs a test on a disk of so many megabytes, in memory: its directory is passed, and temporary files are there, too.
///
/// # Panics
/// The test has failed.
pub fn small_disk(megabytes: u32, run: impl FnOnce(&Path)) {
    on_own_disk(&format!("mount -t tmpfs -o size={megabytes}m none \"$TMPDIR\""), run);
}

/// Runs a test on a disk that can hang. Temporary files are on it.
///
/// # Panics
/// The test has failed.
pub fn hanging_disk(run: impl FnOnce(HangingDisk<'_>)) {
    let mount = "truncate -s 2G \"$TMPDIR.image\" && mkfs.ext4 -q \"$TMPDIR.image\" && \
                 mount -o loop \"$TMPDIR.image\" \"$TMPDIR\"";
    on_own_disk(mount, |dir| run(HangingDisk { dir }));
}

/// A file system whose writes can be made to wait. Reads go on.
#[derive(Debug)]
pub struct HangingDisk<'a> {
    dir: &'a Path,
}

impl HangingDisk<'_> {
    /// A directory on a disk that works.
    ///
    /// # Panics
    /// Never: the disk is in a directory.
    pub fn elsewhere(&self) -> &Path {
        self.dir.parent().expect("the disk is in a directory")
    }

    /// Lets all writes wait until the result is dropped.
    ///
    /// # Panics
    /// The file system refuses it.
    pub fn hang(&self) -> Hang<'_> {
        assert!(fsfreeze("--freeze", self.dir), "the file system does not freeze");
        Hang { dir: self.dir }
    }
}

/// The time in which a disk hangs.
#[derive(Debug)]
pub struct Hang<'a> {
    dir: &'a Path,
}

impl Drop for Hang<'_> {
    fn drop(&mut self) {
        fsfreeze("--unfreeze", self.dir);
    }
}

fn fsfreeze(action: &str, dir: &Path) -> bool {
    let status = Command::new("fsfreeze").arg(action).arg(dir).status();
    status.is_ok_and(|status| status.success())
}

/// Runs a test in a directory on which `mount` has mounted something.
fn on_own_disk(mount: &str, run: impl FnOnce(&Path)) {
    const DIR: &str = "RETCD_OWN_DISK";
    if let Some(dir) = std::env::var_os(DIR) {
        let dir = Path::new(&dir);
        std::fs::write(dir.with_extension(STARTED), "").expect("a file can be written");
        return run(dir);
    }
    let thread = std::thread::current();
    let test = thread.name().expect("the thread of a test has its name");
    let parent = tempfile::tempdir().expect("a temporary directory can be made");
    let dir = parent.path().join("disk");
    std::fs::create_dir(&dir).expect("a directory can be made");
    let script = format!("{mount} && exec \"$0\" --exact {test} --include-ignored --nocapture");
    let program = std::env::current_exe().expect("the test program has a path");
    let status = Command::new("unshare")
        .args(["--mount", "sh", "-c", &script])
        .arg(program)
        .env(DIR, &dir)
        .env("TMPDIR", &dir)
        .status();
    let has_passed = status.is_ok_and(|status| status.success());
    if dir.with_extension(STARTED).exists() {
        assert!(has_passed, "the test has failed on its own disk");
    } else {
        assert!(!has_passed, "no test is named {test}");
        skip_without("root and unshare, to mount a disk");
    }
}
