//! The launcher of servers, retcd and etcd alike: flags, ports, start and readiness.
//!
//! Most tests use it through [`crate::Member`] or [`crate::Cluster`]. A test whose server fails to
//! start, or bootstraps in its own way, takes a [`Server`] and adds flags to its command. If a flag
//! is given twice, the later value counts.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::{CLUSTER_TIMEOUT, Port, Process};

/// etcd's log message when it accepts clients.
const READY: &str = "ready to serve client requests";

/// The ports and the directory of one server. They stay reserved while the server is down, so this
/// must outlive its processes.
#[derive(Debug)]
pub struct Server {
    pub flags: ServerFlags,
    pub client: Port,
    pub peer: Port,
    dir: TempDir,
}

/// The flags that every server needs.
#[derive(Debug, Clone)]
pub struct ServerFlags {
    pub name: String,
    pub data_dir: PathBuf,
    pub client_url: String,
    pub listen_peer_url: String,
    /// Differs from `listen_peer_url` behind a proxy or a DNS name.
    pub advertised_peer_url: String,
}

impl Server {
    /// Reserves free ports on loopback and a temporary directory. Starts nothing.
    pub fn new(name: &str) -> Self {
        let (client, peer) = (Port::reserve(), Port::reserve());
        let dir = TempDir::new().expect("a temporary directory can be made");
        let flags = ServerFlags::new(name, &dir.path().join("data"), &client.url(), &peer.url());
        Server { flags, client, peer, dir }
    }

    /// Uses a data directory that the caller owns.
    #[must_use]
    pub fn with_data_dir(mut self, data_dir: &Path) -> Self {
        data_dir.clone_into(&mut self.flags.data_dir);
        self
    }

    /// The temporary directory. By default the data directory is `data` in it.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The command of a cluster that has only this member.
    pub fn single_member(&self, binary: &Path) -> Command {
        let mut command = self.flags.command(binary);
        command.args(["--initial-cluster", &self.flags.cluster_entry()]);
        command
    }
}

impl ServerFlags {
    pub fn new(name: &str, data_dir: &Path, client_url: &str, peer_url: &str) -> Self {
        ServerFlags {
            name: name.to_owned(),
            data_dir: data_dir.to_owned(),
            client_url: client_url.to_owned(),
            listen_peer_url: peer_url.to_owned(),
            advertised_peer_url: peer_url.to_owned(),
        }
    }

    /// Listens at this peer URL and advertises it.
    pub fn set_peer_url(&mut self, url: &str) {
        url.clone_into(&mut self.listen_peer_url);
        url.clone_into(&mut self.advertised_peer_url);
    }

    /// `name=URL`, for `--initial-cluster`.
    pub fn cluster_entry(&self) -> String {
        format!("{}={}", self.name, self.advertised_peer_url)
    }

    /// The command without bootstrap flags.
    pub fn command(&self, binary: &Path) -> Command {
        let mut command = clean_command(binary);
        // The lowest cost. With the default each login takes 64 times as long.
        command.args(self.args()).arg("--bcrypt-cost=4");
        command
    }

    /// Wrapper scripts rely on `--data-dir=` coming first.
    pub(crate) fn args(&self) -> [String; 6] {
        [
            format!("--data-dir={}", self.data_dir.display()),
            format!("--name={}", self.name),
            format!("--listen-client-urls={}", self.client_url),
            format!("--advertise-client-urls={}", self.client_url),
            format!("--listen-peer-urls={}", self.listen_peer_url),
            format!("--initial-advertise-peer-urls={}", self.advertised_peer_url),
        ]
    }
}

/// Starts a server and waits until it accepts clients.
///
/// # Panics
/// The server exits, or is not ready in time.
pub fn start_server(command: &mut Command) -> Process {
    let mut process = Process::spawn(command);
    process.expect(READY, CLUSTER_TIMEOUT);
    process
}

/// A command that does not inherit the variables from which etcd and its tools read flags.
pub fn clean_command(binary: &Path) -> Command {
    let mut command = Command::new(binary);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ETCD") && name != "ETCD_UNSUPPORTED_ARCH" {
            command.env_remove(name);
        }
    }
    command
}
