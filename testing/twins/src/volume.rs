//! A volume with faults: ext4 on a loop device, which is backed by a [`Device`].
//!
//! No mount outlives the tester, even if it is killed: the mounts are in a private namespace, the
//! loop device detaches when it is unmounted, and a separate process thaws a frozen file system.
//! Only child processes access the volume. A thread of the tester that waited for the device would
//! keep a killed tester from exiting.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, ensure};
use retcd_testkit::{Process, TIMEOUT};
use tempfile::TempDir;

use crate::device::{Device, Mode};

/// Enough for etcd's two preallocated WAL segments. The image is sparse.
const VOLUME_BYTES: u64 = 512 << 20;

pub(crate) struct Volume {
    /// Keeps the file system frozen until its stdin is closed.
    freezer: Option<Process>,
    is_full: bool,
    device: Device,
    dir: TempDir,
}

impl Volume {
    pub(crate) fn mount() -> anyhow::Result<Self> {
        let dir = TempDir::new()?;
        let [image, file, mounted] = ["image", "device", "mounted"].map(|it| dir.path().join(it));
        let content = File::create_new(&image)?;
        content.set_len(VOLUME_BYTES)?;
        run(Command::new("mkfs.ext4").args(["-q", "-b4096", "-m0", "-N1024"]).arg(&image))?;
        std::fs::remove_file(image)?;
        let device = Device::mount(content, &file).context("cannot mount a FUSE file")?;
        std::fs::create_dir(&mounted)?;
        let options = "loop,noatime,errors=remount-ro";
        run(Command::new("mount").args(["-t", "ext4", "-o", options]).args([file, mounted]))?;
        Ok(Volume { freezer: None, is_full: false, device, dir })
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.dir.path().join("mounted")
    }

    pub(crate) fn set_mode(&self, mode: Mode) {
        self.device.set_mode(mode);
    }

    pub(crate) fn freeze(&mut self) {
        let script = "trap '' PIPE; fsfreeze --freeze . || exit
                      echo frozen; read -r line; fsfreeze --unfreeze .";
        // In its own process group, so that Ctrl-C does not reach it.
        let freezer = Process::spawn(self.shell(script).process_group(0));
        self.freezer.insert(freezer).expect("frozen", TIMEOUT);
    }

    pub(crate) fn fill(&mut self) -> anyhow::Result<()> {
        self.is_full = true;
        // ext4 keeps what a failed `fallocate` has allocated. The write takes any remaining blocks.
        run(&mut self.shell(&format!(
            "fallocate --length {VOLUME_BYTES} filler
             head --bytes {VOLUME_BYTES} /dev/zero 2>&1 >>filler | grep 'No space'"
        )))
    }

    pub(crate) fn heal(&mut self) -> anyhow::Result<()> {
        self.unblock();
        if std::mem::take(&mut self.is_full) {
            run(&mut self.shell("rm filler"))?;
        }
        Ok(())
    }

    /// Lets all waiting I/O continue.
    pub(crate) fn unblock(&mut self) {
        self.set_mode(Mode::Healthy);
        if let Some(mut freezer) = self.freezer.take() {
            freezer.send_all(&[]);
            freezer.wait(TIMEOUT);
        }
    }

    /// A script that runs in the volume's root, and only while the volume is mounted there.
    fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(format!("cd \"$0\" && mountpoint -q . || exit\n{script}"));
        shell.arg(self.path()).env("LC_ALL", "C");
        shell
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        self.unblock();
        if let Err(error) = run(Command::new("umount").arg("--lazy").arg(self.path())) {
            println!("{error:#}");
        }
    }
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} has failed: {}", errors.trim());
    Ok(())
}
