//! One member of a cluster: its process, and what is needed to start it again.

use std::path::{Path, PathBuf};
use std::process::Command;

use tonic::transport::{Channel, Endpoint};

use super::{CALL_TIMEOUT, MemberPlan};
use crate::{Links, Port, Process, Server, ServerFlags};

#[derive(Debug)]
pub(super) struct Node {
    pub(super) plan: MemberPlan,
    /// The port of the proxy in front of the peer port, if the cluster has links.
    proxy_port: Option<Port>,
    /// `--initial-cluster` and `--initial-cluster-state`, or `--join`; decided when the member is first started.
    pub(super) bootstrap_flags: Vec<String>,
    pub(super) id: u64,
    pub(super) state: State,
    /// Connects on the first call, and again after a restart.
    pub(super) channel: Channel,
    server: Server,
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
        let server = Server::new(&format!("m{slot}"));
        let endpoint = Endpoint::from_shared(server.client.url()).expect("the URL is well formed");
        Node {
            plan,
            proxy_port: links.map(|links| links.add_member(slot, server.peer.number())),
            bootstrap_flags: Vec::new(),
            id: 0,
            state: State::Down,
            channel: endpoint.connect_timeout(CALL_TIMEOUT).connect_lazy(),
            server,
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.server.flags.name
    }

    /// `host:port` for clients.
    pub(super) fn endpoint(&self) -> String {
        self.server.client.address()
    }

    /// The peer URL at which other members reach this one.
    pub(super) fn advertised_peer_url(&self) -> String {
        self.peer_url(self.proxy_port.as_ref().unwrap_or(&self.server.peer))
    }

    fn peer_url(&self, port: &Port) -> String {
        if self.plan.has_peer_tls { port.https_url() } else { port.url() }
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.server.flags.data_dir.clone()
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
            State::Down | State::Removed => panic!("{} has no process", self.server.flags.name),
        }
    }

    pub(super) fn start(&mut self) {
        assert!(matches!(self.state, State::Down), "{} has a process, or is removed", self.name());
        self.state = State::Running(Process::spawn(&mut self.command()));
    }

    /// Changes the server program, from the next start on.
    pub(super) fn set_binary(&mut self, binary: &Path) {
        binary.clone_into(&mut self.plan.binary);
    }

    pub(super) fn flags(&self) -> ServerFlags {
        ServerFlags {
            listen_peer_url: self.peer_url(&self.server.peer),
            advertised_peer_url: self.advertised_peer_url(),
            ..self.server.flags.clone()
        }
    }

    fn command(&self) -> Command {
        let mut command = self.flags().command(&self.plan.binary);
        command.envs(self.plan.environment.iter().map(|(name, value)| (name, value)));
        command.args(&self.bootstrap_flags).args(&self.plan.args);
        command
    }
}
