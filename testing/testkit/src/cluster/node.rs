//! One member of a cluster: its process, and what is needed to start it again.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

use super::{CALL_TIMEOUT, MemberPlan};
use crate::{Links, Port, Process};

#[derive(Debug)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) plan: MemberPlan,
    client_port: Port,
    peer_port: Port,
    /// The port of the proxy in front of the peer port, if the cluster has links.
    proxy_port: Option<Port>,
    /// `--initial-cluster` and `--initial-cluster-state`, or `--join`; decided when the member is first started.
    pub(super) bootstrap_flags: Vec<String>,
    pub(super) id: u64,
    pub(super) state: State,
    /// Connects on the first call, and again after a restart.
    pub(super) channel: Channel,
    dir: TempDir,
}

#[derive(Debug)]
pub(super) enum State {
    Running(Process),
    /// Stopped by SIGSTOP.
    Paused(Process),
    Down,
    /// No longer a member of the cluster.
    Removed,
}

impl Node {
    /// Chooses a name and ports. Does not start the process.
    pub(super) fn new(slot: usize, plan: MemberPlan, links: Option<&Links>) -> Self {
        let (client_port, peer_port) = (Port::reserve(), Port::reserve());
        let endpoint = Endpoint::from_shared(client_port.url()).expect("the URL is well formed");
        Node {
            name: format!("m{slot}"),
            plan,
            proxy_port: links.map(|links| links.add_member(slot, peer_port.number())),
            client_port,
            peer_port,
            bootstrap_flags: Vec::new(),
            id: 0,
            state: State::Down,
            channel: endpoint.connect_timeout(CALL_TIMEOUT).connect_lazy(),
            dir: TempDir::new().expect("a temporary directory can be made"),
        }
    }

    /// `host:port` for clients.
    pub(super) fn endpoint(&self) -> String {
        self.client_port.address()
    }

    /// The peer URL at which other members reach this one.
    pub(super) fn advertised_peer_url(&self) -> String {
        self.peer_url(self.proxy_port.as_ref().unwrap_or(&self.peer_port))
    }

    fn peer_url(&self, port: &Port) -> String {
        if self.plan.has_peer_tls { port.https_url() } else { port.url() }
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    pub(super) fn is_removed(&self) -> bool {
        matches!(self.state, State::Removed)
    }

    pub(super) fn is_running(&self) -> bool {
        matches!(self.state, State::Running(_))
    }

    pub(super) fn process(&mut self) -> &mut Process {
        match &mut self.state {
            State::Running(process) | State::Paused(process) => process,
            State::Down | State::Removed => panic!("{} has no process", self.name),
        }
    }

    pub(super) fn start(&mut self) {
        assert!(matches!(self.state, State::Down), "{} has a process, or is removed", self.name);
        self.state = State::Running(Process::spawn(&mut self.command()));
    }

    /// Changes the server program, from the next start on.
    pub(super) fn set_binary(&mut self, binary: &Path) {
        binary.clone_into(&mut self.plan.binary);
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.plan.binary);
        // A server reads flags from these variables.
        for (name, _) in std::env::vars_os() {
            let name = name.to_string_lossy();
            if name.starts_with("ETCD_") && name != "ETCD_UNSUPPORTED_ARCH" {
                command.env_remove(&*name);
            }
        }
        command.envs(self.plan.environment.iter().map(|(name, value)| (name, value)));
        command.args(["--name", &self.name]);
        command.arg("--data-dir").arg(self.data_dir());
        command.args(["--listen-client-urls", &self.client_port.url()]);
        command.args(["--advertise-client-urls", &self.client_port.url()]);
        command.args(["--listen-peer-urls", &self.peer_url(&self.peer_port)]);
        command.args(["--initial-advertise-peer-urls", &self.advertised_peer_url()]);
        command.args(&self.bootstrap_flags).args(&self.plan.args);
        command
    }
}
