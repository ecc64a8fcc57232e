//! A host: its addresses, its disk, its process, and what the tester has done to it.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Instant;

use retcd_client::Client;
use retcd_testkit::{Port, Process};

use super::monitor::{Monitor, Observation};
use crate::mount::Mount;
use crate::story::{Kind, Program};

pub(super) const SHADOW_FLAG: &str = "--shadow";

#[derive(Debug)]
pub(super) struct Host {
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) program: Program,
    pub(super) state: State,
    pub(super) damage: Damage,
    pub(super) affiliation: Affiliation,
    pub(super) bootstrap: Bootstrap,
    /// Whether `--join` of all hosts names this one.
    pub(super) is_seed: bool,
    /// The slots of the other hosts that `--join` named at the last start.
    pub(super) named_seeds: Vec<usize>,
    /// A word of the message with which the process may refuse to run.
    pub(super) refusal: Option<&'static str>,
    /// The topics for which `etcdutl check` expects the next start to fail. `None` without a prediction.
    pub(super) predicted_refusals: Option<Vec<String>>,
    /// Its encryption keys, the current one first.
    pub(super) keys: Vec<String>,
    /// The member id, as last seen. 0 if there is none.
    pub(super) id: u64,
    /// How many writes of the ledger this host is known to have.
    pub(super) verified_writes: usize,
    /// The bytes that were written since then.
    pub(super) missed_bytes: u64,
    /// The size of its database at the last check.
    pub(super) database_bytes: u64,
    /// Overrides the flags of the setup.
    pub(super) extra_flag: Option<&'static str>,
    /// The flags that a plan of `doctor` has set, by name without dashes. They override all others.
    pub(super) planned_flags: BTreeMap<String, String>,
    pub(super) addresses: Addresses,
    pub(super) client: Client,
    pub(super) running: Option<Running>,
    /// Has the data directory and the separate log directory.
    pub(super) disk: PathBuf,
    pub(super) _mount: Option<Mount>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// It runs, and must serve whenever there is a quorum.
    Up,
    /// It runs with an empty disk. It `has_vote` while its former member counts towards the quorum.
    Joining {
        has_vote: bool,
    },
    Stopped,
    Paused,
    Partitioned,
    Throttled,
    /// It does not run, and needs an operator: its disk is lost or damaged.
    Failed,
    Removed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Damage {
    None,
    /// A bit is flipped. The member has not noticed it, and may never read it.
    Latent,
    /// Its data differs from the others', and it has not noticed that yet.
    Diverged,
    /// The member has reported damage, and has not been replaced yet.
    Reported,
    /// Its log is deleted.
    LostLog,
}

impl Damage {
    /// Whether the member may stop serving until it is replaced.
    pub(super) fn is_acute(self) -> bool {
        matches!(self, Damage::Reported | Damage::LostLog)
    }
}

/// The cluster that a host is configured for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Affiliation {
    /// The cluster of the story.
    Main,
    /// Another cluster, without a backup.
    Separate,
    /// Another cluster, with the same backup URL.
    SharedBackup,
}

#[derive(Debug, Clone)]
pub(super) enum Bootstrap {
    Join {
        token: Option<String>,
    },
    /// The values of `--initial-cluster` and `--initial-cluster-state`.
    Static {
        members: String,
        state: &'static str,
    },
}

#[derive(Debug)]
pub(super) struct Addresses {
    pub(super) scheme: &'static str,
    pub(super) client: Port,
    pub(super) peer: Port,
    /// In front of the peer port, in stories with faults of the network.
    pub(super) proxy: Option<Port>,
    /// Always without TLS.
    pub(super) metrics: Port,
    /// The name and the port at which other members reach a pod. The ports above are then at its
    /// Service address.
    pub(super) pod_name: Option<String>,
}

impl Addresses {
    pub(super) fn url(&self, port: &Port) -> String {
        format!("{}://{}", self.scheme, port.address())
    }

    pub(super) fn client_url(&self) -> String {
        self.url(&self.client)
    }

    /// The URL that the member advertises to the others.
    pub(super) fn peer_url(&self) -> String {
        match &self.pod_name {
            Some(name) => format!("{}://{name}", self.scheme),
            None => self.url(self.proxy.as_ref().unwrap_or(&self.peer)),
        }
    }

    pub(super) fn listen_peer_url(&self) -> String {
        match self.pod_name {
            Some(_) => format!("{}://0.0.0.0:{}", self.scheme, self.peer.number()),
            None => self.url(&self.peer),
        }
    }
}

/// A process and what is known about it.
#[derive(Debug)]
pub(super) struct Running {
    pub(super) process: Process,
    pub(super) monitor: Monitor,
    /// The number of the step that has started it.
    pub(super) started_during: usize,
    log_file: std::fs::File,
    lines_read: usize,
    /// The last line that says what is wrong, and when it was read.
    pub(super) complaint: Option<(Instant, String)>,
    /// Supervision has sent it SIGTERM, and starts it again when it has exited.
    pub(super) is_restarting: bool,
}

/// Warnings about the settings, which a member logs at each start. They explain no wait.
const ROUTINE_WARNINGS: &[&str] = &["simple token", "file permission", "environment variable"];

impl Running {
    pub(super) fn new(process: Process, monitor: Monitor, step: usize, log: &Path) -> Self {
        let log_file = std::fs::File::options().append(true).create(true).open(log);
        let log_file = log_file.expect("the directory of the logs can be written to");
        Running {
            process,
            monitor,
            started_during: step,
            log_file,
            lines_read: 0,
            complaint: None,
            is_restarting: false,
        }
    }

    /// Returns the lines that the process has written since the last call, and appends them to the log file.
    pub(super) fn read_log(&mut self) -> Vec<String> {
        let lines = self.process.lines_after(self.lines_read);
        self.lines_read += lines.len();
        for line in &lines {
            // The file only serves to examine a failure.
            let _ = self.log_file.write_all(format!("{line}\n").as_bytes());
            let is_routine = ROUTINE_WARNINGS.iter().any(|text| line.contains(text));
            let is_info =
                [r#""level":"info""#, r#""level":"debug""#].iter().any(|it| line.contains(it));
            // Other threads may still log between a fatal error and the exit.
            let has_failed =
                self.complaint.as_ref().is_some_and(|(_, it)| it.contains(r#""level":"fatal""#));
            if !is_info && !is_routine && !has_failed && !line.is_empty() {
                self.complaint = Some((Instant::now(), line.clone()));
            }
        }
        lines
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.read_log();
    }
}

impl Host {
    pub(super) fn data_dir(&self) -> PathBuf {
        self.disk.join("data")
    }

    /// The directory for `--wal-dir`.
    pub(super) fn separate_wal_dir(&self) -> PathBuf {
        self.disk.join("log")
    }

    pub(super) fn snap_dir(&self) -> PathBuf {
        self.data_dir().join("member/snap")
    }

    pub(super) fn has_data(&self) -> bool {
        ["member", "arbiter"].iter().any(|name| self.data_dir().join(name).exists())
    }

    pub(super) fn key_file(&self) -> PathBuf {
        self.disk.with_extension("keys")
    }

    /// Replaces the key file at once, since a running member reads it at any time.
    pub(super) fn write_keys(&self) {
        let new = self.disk.with_extension("new-keys");
        std::fs::write(&new, self.keys.join("\n") + "\n").expect("the key file can be written");
        std::fs::rename(new, self.key_file()).expect("the key file can be renamed");
    }

    /// Kills the process and deletes all data.
    pub(super) fn wipe(&mut self) {
        self.running = None;
        self.planned_flags.clear();
        if let Bootstrap::Join { token } = &mut self.bootstrap {
            *token = None;
        }
        for dir in [self.data_dir(), self.separate_wal_dir()] {
            remove_dir(&dir);
        }
        (self.damage, self.id, self.verified_writes) = (Damage::None, 0, 0);
    }

    pub(super) fn observation(&self) -> Observation {
        self.running.as_ref().map_or_default(|running| running.monitor.latest())
    }

    /// The last warning or error of its process.
    pub(super) fn complaint(&self) -> &str {
        let complaint = self.running.as_ref().and_then(|running| running.complaint.as_ref());
        complaint.map_or("no warning", |(_, line)| line)
    }

    /// Whether it has no process, not even one that a step has taken over.
    pub(super) fn is_down(&self) -> bool {
        self.running.is_none()
            && matches!(self.state, State::Stopped | State::Failed | State::Removed)
    }

    pub(super) fn is_member(&self) -> bool {
        self.state != State::Removed
    }

    pub(super) fn is_shadow(&self) -> bool {
        self.extra_flag == Some(SHADOW_FLAG)
    }

    pub(super) fn is_retcd(&self) -> bool {
        !self.program.is_etcd()
    }

    /// Whether it counts towards the size of a quorum.
    pub(super) fn has_vote(&self) -> bool {
        matches!(self.kind, Kind::Voter | Kind::Arbiter)
            && !matches!(self.state, State::Removed | State::Joining { has_vote: false })
    }

    /// Whether it runs without any fault.
    pub(super) fn is_working(&self) -> bool {
        self.state == State::Up && !self.damage.is_acute()
    }

    /// Whether it is on its way to becoming a new member, without an operator.
    pub(super) fn is_pending(&self) -> bool {
        matches!(self.state, State::Joining { .. })
            || (self.state == State::Up && !self.is_working())
    }

    /// Whether it has a fault that an operator can end without touching its data.
    pub(super) fn is_away(&self) -> bool {
        matches!(self.state, State::Stopped | State::Paused | State::Partitioned | State::Throttled)
    }

    /// Whether members of its kind answer requests for keys.
    pub(super) fn serves_keys(&self) -> bool {
        matches!(self.kind, Kind::Voter | Kind::Observer)
    }

    /// Whether a member's peer URL is this host's. A member that is being replaced has the scheme in capitals.
    pub(super) fn has_url_of(&self, member: &retcd_client::Member) -> bool {
        member.peer_ur_ls.iter().any(|url| url.eq_ignore_ascii_case(&self.addresses.peer_url()))
    }
}

/// Removes a directory if it exists.
pub(super) fn remove_dir(dir: &Path) {
    if dir.exists() {
        std::fs::remove_dir_all(dir).expect("a directory of the tester can be removed");
    }
}
