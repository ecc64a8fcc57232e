//! A control group that limits the memory of a server, including its page cache.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result};

use crate::process::ServerCommand;

/// A child of this process's group, whose limits therefore still apply. Drop the server first.
pub(super) struct Cgroup(PathBuf);

impl Cgroup {
    pub(super) fn create(limit_bytes: u64) -> Result<Cgroup> {
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let (parent, limit_file) = memory_group(&groups).context("no memory controller")?;
        let path = parent.join(format!("etcd-bench-{}", std::process::id()));
        fs::create_dir(&path).with_context(|| format!("cannot create {}", path.display()))?;
        let group = Cgroup(path);
        fs::write(group.0.join(limit_file), limit_bytes.to_string())
            .with_context(|| format!("cannot set {limit_file}"))?;
        Ok(group)
    }

    /// The server joins the group before it starts, so that it can size its caches by the limit.
    pub(super) fn confine(&self, server: &ServerCommand) -> ServerCommand {
        let script = r#"echo $$ > "$0/cgroup.procs" && exec "$@""#;
        server.with_launcher(&["sh", "-c", script, &self.0.to_string_lossy()])
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.0) {
            eprintln!("cannot remove {}: {error}", self.0.display());
        }
    }
}

/// The directory of a process's group and the name of the limit's file, in cgroup v1 or v2.
fn memory_group(groups: &str) -> Option<(PathBuf, &'static str)> {
    if let Some((_, path)) = groups.lines().find_map(|line| line.split_once(":memory:")) {
        return Some((format!("/sys/fs/cgroup/memory{path}").into(), "memory.limit_in_bytes"));
    }
    let path = groups.lines().find_map(|line| line.strip_prefix("0::"))?;
    Some((format!("/sys/fs/cgroup{path}").into(), "memory.max"))
}
