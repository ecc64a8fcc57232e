//! The hosts of three members: pods that get a new address at each start, or else loopback ports.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use retcd_testkit::{Authority, Links, Pods, Port, Process, Server, clean_command};

use crate::verdict::ELECTION_TIMEOUT_MS;

/// The members' certificate, and those of the workload's users.
const COMMON_NAMES: [&str; 6] = ["member", "root", "bulk", "app0", "app1", "app2"];

pub(crate) struct Hosts {
    pub(crate) servers: [Server; 3],
    pub(crate) links: Links,
    pub(crate) pods: Option<Pods>,
    pub(crate) ca: Authority,
    /// The memory limits of the pods, in bytes, if they differ from the default.
    pub(crate) memory_limits: Option<[u64; 3]>,
    /// A proxy hides the sender's address from the certificate check, so pods have one only if
    /// the links have faults.
    has_proxies: bool,
    proxy_ports: Vec<Port>,
}

impl Hosts {
    pub(crate) fn new(has_link_faults: bool) -> Self {
        let (pods, ca) = (Pods::are_available().then(Pods::create), Authority::new());
        let names = pods.as_ref().map_or_default(Pods::certificate_hosts);
        let names: Vec<_> = names.iter().map(String::as_str).chain(["127.0.0.1"]).collect();
        for name in COMMON_NAMES {
            ca.sign(name, &names);
        }
        let (links, mut proxy_ports) = (Links::new(), Vec::new());
        let mut servers = ["m0", "m1", "m2"].map(Server::new);
        for (slot, Server { flags, client, peer, .. }) in servers.iter_mut().enumerate() {
            if let Some(pods) = &pods {
                let port = |number| Port::of_pod(pods.service_address(slot), number);
                *client = port(Pods::CLIENT_PORT);
                *peer =
                    port(if has_link_faults { Pods::PROXIED_PEER_PORT } else { Pods::PEER_PORT });
                flags.listen_peer_url = format!("https://0.0.0.0:{}", peer.number());
                flags.advertised_peer_url =
                    format!("https://{}:{}", Pods::host_name(&flags.name), Pods::PEER_PORT);
            } else {
                let proxy = links.add_member(slot, peer.number());
                flags.listen_peer_url = peer.https_url();
                flags.advertised_peer_url = proxy.https_url();
                proxy_ports.push(proxy);
            }
            flags.client_url = client.https_url();
        }
        Hosts {
            servers,
            links,
            pods,
            ca,
            memory_limits: None,
            has_proxies: has_link_faults,
            proxy_ports,
        }
    }

    /// Puts a proxy with the slot `link` in front of a member's client port. Returns its URL.
    pub(crate) fn add_client_proxy(&mut self, slot: usize, link: usize) -> anyhow::Result<String> {
        let port = Port::reserve();
        let listener = TcpListener::bind(port.socket_address())?;
        self.links.add_proxy(link, listener, self.servers[slot].client.socket_address());
        let url = port.https_url();
        self.proxy_ports.push(port);
        Ok(url)
    }

    pub(crate) fn command(&self, binary: &Path, slot: usize) -> Command {
        let cluster = self.servers.each_ref().map(|server| server.flags.cluster_entry()).join(",");
        let mut command = self.servers[slot].flags.command(binary);
        command.args(["--initial-cluster", &cluster]);
        command.arg(format!("--election-timeout={ELECTION_TIMEOUT_MS}"));
        for prefix in ["--", "--peer-"] {
            command.args([
                format!("{prefix}cert-file={}", self.ca.file("member.crt")),
                format!("{prefix}key-file={}", self.ca.file("member.key")),
                format!("{prefix}trusted-ca-file={}", self.ca.file("ca.crt")),
                format!("{prefix}client-cert-auth"),
            ]);
        }
        command
    }

    /// Starts a member. In a pod it may also use `volume`, and its name stays stale for `lag`.
    pub(crate) fn start(
        &self,
        slot: usize,
        mut command: Command,
        volume: Option<&Path>,
        lag: Duration,
    ) -> Process {
        let server = &self.servers[slot];
        let process = match &self.pods {
            Some(pods) => {
                let (name, address) = (&server.flags.name, pods.new_address());
                let mut pod = pods.add(name, slot, address);
                if let Some(limits) = self.memory_limits {
                    pod = pod.with_memory_limit(limits[slot]);
                }
                if self.has_proxies {
                    self.links.add_proxy(
                        slot,
                        pod.listen(Pods::PEER_PORT),
                        server.peer.socket_address(),
                    );
                }
                pods.names().publish(name, address, lag);
                let certificates = self.ca.path("");
                let volumes: Vec<_> =
                    volume.into_iter().chain([server.dir(), &certificates]).collect();
                pod.run(&command, &volumes)
            }
            None if volume.is_some() => Process::spawn(&mut with_parent_death_signal(&command)),
            None => Process::spawn(&mut command),
        };
        self.links.register_process(process.id(), slot);
        process
    }
}

/// Makes a member exit if the tester is killed. An orphan would keep the mount namespace alive.
fn with_parent_death_signal(command: &Command) -> Command {
    let mut wrapped = clean_command(Path::new("setpriv"));
    wrapped.arg("--pdeathsig=KILL").arg(command.get_program()).args(command.get_args());
    wrapped.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    wrapped
}
