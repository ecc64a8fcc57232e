//! Reads a process's settings from `/proc`, and adopts its view of the files.
//!
//! The kernel then resolves paths and judges access as it does for the member, with its mounts,
//! symbolic links and ACLs.

use std::fmt::Display;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use retcd_config::host;
use rustix::fs::{Mode, OFlags};
use rustix::process::{self, Gid, Uid};
use rustix::thread::{self, CapabilitySet};

use super::{Deployment, require_etcd};

pub(super) fn enter(pid: u32) -> Result<Deployment, String> {
    let dir = PathBuf::from(format!("/proc/{pid}"));
    let command = if dir.exists() { read_words(&dir.join("cmdline"))? } else { Vec::new() };
    let Some((program, arguments)) = command.split_first() else {
        return Err("it is not running: start etcd, or pass its flags instead of --pid".to_owned());
    };
    require_etcd(program)?;
    let memory_bytes = host::memory_bytes_of(&dir);
    let user = User::of(&dir).ok_or("cannot read its user")?;
    let is_root = process::geteuid().is_root();
    // The user comes first: without CAP_SYS_PTRACE, root cannot inspect another user's process.
    if is_root {
        user.assume().map_err(failed("switch to its user"))?;
    }
    let environment = read_words(&dir.join("environ"))?;
    // Of repeated variables, the first counts.
    let variables = environment.iter().rev().filter_map(|word| word.split_once('='));
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    // Capabilities in another user namespace give no access here.
    let capabilities =
        if is_shared(&dir, "ns/user") { user.capabilities } else { CapabilitySet::empty() };
    enter_directories(&dir).map_err(failed("enter its directories"))?;
    if is_root {
        limit_capabilities(capabilities).map_err(failed("drop privileges"))?;
    }
    Ok(Deployment {
        arguments: arguments.to_vec(),
        variables,
        memory_bytes,
        mounts: None,
        other_user: None,
    })
}

fn enter_directories(dir: &Path) -> io::Result<()> {
    let working_dir =
        rustix::fs::open(dir.join("cwd"), OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    if !is_shared(dir, "root") || !is_shared(dir, "ns/mnt") {
        // A key command is the container's program, and must not regain root's capabilities.
        thread::set_no_new_privs(true)?;
        std::os::unix::fs::chroot(dir.join("root"))?;
    }
    Ok(process::fchdir(working_dir)?)
}

/// Whether a link in `/proc` has the same target for that process and this one.
fn is_shared(dir: &Path, link: &str) -> bool {
    let target = |dir: &Path| dir.join(link).metadata().ok().map(|it| (it.dev(), it.ino()));
    target(dir) == target(Path::new("/proc/self"))
}

struct User {
    uid: Uid,
    gid: Gid,
    groups: Vec<Gid>,
    capabilities: CapabilitySet,
}

impl User {
    fn of(dir: &Path) -> Option<Self> {
        let status = std::fs::read(dir.join("status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name));
        let ids = |name| -> Option<Vec<u32>> {
            field(name)?.split_whitespace().map(|id| id.parse().ok()).collect()
        };
        let capabilities = u64::from_str_radix(field("CapEff:")?.trim(), 16).ok()?;
        // The last ID of a line is the one for file access.
        Some(User {
            uid: Uid::from_raw(ids("Uid:")?.pop()?),
            gid: Gid::from_raw(ids("Gid:")?.pop()?),
            groups: ids("Groups:")?.into_iter().map(Gid::from_raw).collect(),
            capabilities: CapabilitySet::from_bits_retain(capabilities),
        })
    }

    /// Changes the IDs of this thread and of those that it starts, but keeps its capabilities.
    fn assume(&self) -> io::Result<()> {
        let own = thread::capabilities(None)?;
        thread::set_keep_capabilities(true)?;
        // A user namespace may forbid the call even if it changes nothing.
        if process::getgroups()? != self.groups {
            thread::set_thread_groups(&self.groups)?;
        }
        thread::set_thread_res_gid(self.gid, self.gid, self.gid)?;
        thread::set_thread_res_uid(self.uid, self.uid, self.uid)?;
        Ok(thread::set_capabilities(None, own)?)
    }
}

fn limit_capabilities(allowed: CapabilitySet) -> io::Result<()> {
    let mut sets = thread::capabilities(None)?;
    sets.effective &= allowed;
    sets.permitted &= allowed;
    sets.inheritable &= allowed;
    Ok(thread::set_capabilities(None, sets)?)
}

/// Reads a file of null-terminated words.
fn read_words(path: &Path) -> Result<Vec<String>, String> {
    let bytes = std::fs::read(path).map_err(failed(format!("read {}", path.display())))?;
    Ok(String::from_utf8_lossy(&bytes).split_terminator('\0').map(str::to_owned).collect())
}

fn failed(action: impl Display) -> impl Fn(io::Error) -> String {
    move |error| {
        let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
        let advice = if is_denied { "; run the check as root on the host" } else { "" };
        format!("cannot {action}: {error}{advice}")
    }
}
