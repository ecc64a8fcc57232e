//! One member of a cluster: its process, and what is needed to start it again.

use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;

use tonic::transport::Channel;

use super::MemberPlan;
use super::network::Network;
use crate::{Port, Process, Server, ServerFlags, clean_command};

#[derive(Debug)]
pub(super) struct Node {
    slot: usize,
    pub(super) plan: MemberPlan,
    /// The port of the proxy in front of the peer port, if the cluster has links on loopback.
    _proxy_port: Option<Port>,
    /// `--initial-cluster` and `--initial-cluster-state`, or `--join`; decided when the member is first started.
    pub(super) bootstrap_flags: Vec<String>,
    pub(super) id: u64,
    pub(super) state: State,
    has_started: bool,
    /// Made on first use, because that needs a runtime.
    pub(super) channel: OnceLock<Channel>,
    pub(super) server: Server,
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
    pub(super) fn new(slot: usize, plan: MemberPlan, network: &Network) -> Self {
        let (server, proxy_port) = network.place(slot);
        Node {
            slot,
            plan,
            _proxy_port: proxy_port,
            bootstrap_flags: Vec::new(),
            id: 0,
            state: State::Down,
            has_started: false,
            channel: OnceLock::new(),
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
        self.flags().advertised_peer_url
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

    pub(super) fn process(&mut self) -> Option<&mut Process> {
        match &mut self.state {
            State::Running(process) | State::Paused(process) => Some(process),
            State::Down | State::Removed => None,
        }
    }

    pub(super) fn start(&mut self, network: &Network) {
        assert!(matches!(self.state, State::Down), "{} has a process, or is removed", self.name());
        let (command, is_restart) = (self.command(network), self.has_started);
        let process = network.run(self.slot, &self.server, &self.plan, command, is_restart);
        (self.state, self.has_started) = (State::Running(process), true);
    }

    pub(super) fn flags(&self) -> ServerFlags {
        let mut flags = self.server.flags.clone();
        if self.plan.has_peer_tls {
            for url in [&mut flags.listen_peer_url, &mut flags.advertised_peer_url] {
                *url = url.replace("http://", "https://");
            }
        }
        flags
    }

    fn command(&self, network: &Network) -> Command {
        let mut command = self.flags().command(&self.plan.binary);
        if let [launcher, args @ ..] = &self.plan.launcher[..] {
            let server = std::mem::replace(&mut command, clean_command(launcher.as_ref()));
            command.args(args).arg(server.get_program()).args(server.get_args());
        }
        command.envs(self.plan.environment.iter().map(|(name, value)| (name, value)));
        command.args(&self.bootstrap_flags).args(network.tls_flags()).args(&self.plan.args);
        command
    }
}
