//! Teardown: ends a cluster, and prepares its hosts for a command that creates a new one.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use crate::run::Run;
use crate::run::host::{Host, State};
use crate::story::{Choice, Program};

impl Run {
    /// Kills all members, whose hosts will run `program`. Returns their slots. Their disks stay.
    pub(super) fn dissolve(&mut self, program: Program) -> Vec<usize> {
        self.end_all();
        self.expected.forget_configuration();
        if !self.settings.has(Choice::Compression) {
            let largest = self.hosts.iter().map(|host| host.database_bytes).max();
            self.expected.compressed_bytes += largest.unwrap_or(0) + self.expected.written_bytes;
        }
        let all = self.slots(|_| true);
        for &slot in &all {
            let host = &mut self.hosts[slot];
            (host.state, host.program, host.missed_bytes) = (State::Removed, program, 0);
        }
        self.expected.last_fork = Some(SystemTime::now());
        self.expected.has_history = program == Program::Current;
        all
    }

    /// Moves the directories of a host to a place of their own. Returns that place, and the
    /// argument for `etcdutl recover`.
    pub(super) fn set_aside(&self, slot: usize) -> (PathBuf, String) {
        let host = &self.hosts[slot];
        let place = self.dir.path().join(format!("left-{}", host.name));
        std::fs::create_dir(&place).expect("a directory can be made");
        let dirs = [host.data_dir(), host.separate_wal_dir()];
        let moved: Vec<_> =
            dirs.iter().filter(|dir| dir.exists()).map(|dir| move_into(dir, &place)).collect();
        (place, moved.join(":"))
    }

    /// Kills all hosts at once. Their states stay, since they say which of them had a vote.
    pub(super) fn end_all(&mut self) {
        if self.has_host(|host| host.running.is_some()) {
            self.log("kill all hosts");
        }
        self.background = None;
        self.cluster_id.send_replace(None);
        self.hosts.iter_mut().for_each(|host| host.running = None);
    }

    /// All encryption keys, this host's first.
    pub(super) fn keys_for(&self, slot: usize) -> Vec<String> {
        let own = self.hosts[slot].keys.first();
        own.into_iter().chain(self.keys.iter().filter(|key| own != Some(key))).cloned().collect()
    }
}

/// The flags of `etcdutl` that make a host one of these `members`.
pub(super) fn identity_flags(host: &Host, members: &str) -> [String; 3] {
    [
        format!("--name={}", host.name),
        format!("--initial-cluster={members}"),
        format!("--initial-advertise-peer-urls={}", host.addresses.peer_url()),
    ]
}

/// Moves a directory, also to another file system. Returns its new path.
fn move_into(dir: &Path, place: &Path) -> String {
    let status = Command::new("mv").args([dir, place]).status();
    assert!(status.is_ok_and(|status| status.success()), "cannot move {}", dir.display());
    place.join(dir.file_name().expect("the directory has a name")).display().to_string()
}
