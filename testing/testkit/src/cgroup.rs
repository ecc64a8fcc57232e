//! Control groups that limit the memory or the CPU time of a server, in cgroup v1 or v2.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context as _, Result};

/// A child of this process's group, whose limits therefore still apply. Drop its processes first.
#[derive(Debug)]
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// The limit includes the page cache.
    pub fn with_memory_limit(bytes: u64) -> Result<Self> {
        Self::create("memory", ["memory.limit_in_bytes", "memory.max"], bytes)
    }

    /// The limit is a percentage of one core.
    pub fn with_cpu_limit(percent: u64) -> Result<Self> {
        // Microseconds in each period of 100 ms.
        Self::create("cpu", ["cpu.cfs_quota_us", "cpu.max"], percent * 1000)
    }

    /// The words before a command that run it in this group. The program joins the group before it
    /// starts, so that it can size its caches by the limit.
    pub fn launcher(&self) -> [String; 4] {
        let script = r#"echo $$ > "$0/cgroup.procs" && exec "$@""#;
        ["sh", "-c", script, &self.0.to_string_lossy()].map(str::to_owned)
    }

    fn create(controller: &str, [file_v1, file_v2]: [&str; 2], limit: u64) -> Result<Self> {
        static GROUPS_MADE: AtomicU32 = AtomicU32::new(0);
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let own = |controller: &str| {
            let mut lines =
                groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
            lines.find(|(names, _)| names.split(',').any(|it| it == controller)).map(|it| it.1)
        };
        let (parent, file) = match own(controller) {
            Some(path) => (format!("/{controller}{path}"), file_v1),
            None => (own("").context("this process is in no cgroup")?.to_owned(), file_v2),
        };
        let (process, number) = (std::process::id(), GROUPS_MADE.fetch_add(1, Ordering::Relaxed));
        let path = format!("/sys/fs/cgroup{parent}/retcd-test-{process}-{number}");
        fs::create_dir(&path).with_context(|| format!("cannot create {path}"))?;
        let group = Cgroup(path.into());
        fs::write(group.0.join(file), limit.to_string())
            .with_context(|| format!("cannot set {file}"))?;
        Ok(group)
    }
}

impl Drop for Cgroup {
    #[expect(clippy::print_stderr, reason = "the group stays on the host until it is removed")]
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.0) {
            eprintln!("cannot remove {}: {error}", self.0.display());
        }
    }
}
