//! What the members of a cluster share: their hosts, the links between them, and their CA.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tonic::transport::{Certificate, ClientTlsConfig, Identity};

use super::plan::{MemberPlan, Mtls, Plan, Senders};
use crate::{Authority, Links, Pods, Port, Process, Server};

#[derive(Debug)]
pub(super) struct Network {
    pub(super) links: Option<Links>,
    senders: Option<Senders>,
    pub(super) pods: Option<Pods>,
    name_lag: Duration,
    pub(super) ca: Option<Authority>,
    mtls: Mtls,
}

impl Network {
    pub(super) fn new(plan: &Plan) -> Self {
        let pods = plan.pod_name_lag.map(|_| Pods::create());
        let ca = (plan.mtls.clients || plan.mtls.peers).then(Authority::new);
        if let Some(ca) = &ca {
            let mut hosts = pods.as_ref().map_or_default(Pods::certificate_hosts);
            hosts.push(Ipv4Addr::LOCALHOST.to_string());
            ca.sign("member", &hosts.iter().map(String::as_str).collect::<Vec<_>>());
            ca.sign("root", &[]);
        }
        let (links, name_lag) = (plan.links.map(|_| Links::new()), plan.pod_name_lag);
        let name_lag = name_lag.unwrap_or_default();
        Network { links, senders: plan.links, pods, name_lag, ca, mtls: plan.mtls }
    }

    /// Chooses the name and the URLs of a member. Also returns the port of its proxy on loopback.
    pub(super) fn place(&self, slot: usize) -> (Server, Option<Port>) {
        let mut server = Server::new(&format!("m{slot}"));
        let Server { flags, client, peer, .. } = &mut server;
        let mut proxy = None;
        let (listen, advertised) = if let Some(pods) = &self.pods {
            let number = self.links.as_ref().map_or(Pods::PEER_PORT, |_| Pods::PROXIED_PEER_PORT);
            *client = Port::of_pod(pods.service_address(slot), Pods::CLIENT_PORT);
            *peer = Port::of_pod(pods.service_address(slot), number);
            let host = Pods::host_name(&flags.name);
            (format!("0.0.0.0:{number}"), format!("{host}:{}", Pods::PEER_PORT))
        } else {
            proxy = self.links.as_ref().map(|links| links.add_member(slot, peer.number()));
            (peer.address(), proxy.as_ref().unwrap_or(peer).address())
        };
        let url = |has_tls, address| format!("http{}://{address}", if has_tls { "s" } else { "" });
        flags.client_url = url(self.mtls.clients, client.address());
        flags.listen_peer_url = url(self.mtls.peers, listen);
        flags.advertised_peer_url = url(self.mtls.peers, advertised);
        (server, proxy)
    }

    pub(super) fn tls_flags(&self) -> Vec<String> {
        let mut flags = Vec::new();
        for (has_tls, prefix) in [(self.mtls.clients, "--"), (self.mtls.peers, "--peer-")] {
            if has_tls && let Some(ca) = &self.ca {
                flags.extend([
                    format!("{prefix}cert-file={}", ca.file("member.crt")),
                    format!("{prefix}key-file={}", ca.file("member.key")),
                    format!("{prefix}trusted-ca-file={}", ca.file("ca.crt")),
                    format!("{prefix}client-cert-auth"),
                ]);
            }
        }
        flags
    }

    pub(super) fn client_tls(&self) -> Option<ClientTlsConfig> {
        let ca = self.ca.as_ref().filter(|_| self.mtls.clients)?;
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca.pem("ca.crt")));
        Some(tls.identity(Identity::from_pem(ca.pem("root.crt"), ca.pem("root.key"))))
    }

    /// Runs a member's command on its host. A pod gets a new address each time.
    pub(super) fn run(
        &self,
        slot: usize,
        server: &Server,
        plan: &MemberPlan,
        mut command: Command,
        is_restart: bool,
    ) -> Process {
        let process = if let Some(pods) = &self.pods {
            let (name, address) = (&server.flags.name, pods.new_address());
            let mut pod = pods.add(name, slot, address);
            if let Some(bytes) = plan.memory_limit {
                pod = pod.with_memory_limit(bytes);
            }
            if let Some(links) = &self.links {
                links.add_proxy(slot, pod.listen(Pods::PEER_PORT), server.peer.socket_address());
            }
            let lag = if is_restart { self.name_lag } else { Duration::ZERO };
            pods.names().publish(name, address, lag);
            let certificates = self.ca.as_ref().map(|ca| ca.path(""));
            let volumes = plan.volumes.iter().chain(&certificates).map(AsRef::as_ref);
            pod.run(&command, &volumes.chain([server.dir()]).collect::<Vec<&Path>>())
        } else {
            Process::spawn(&mut command)
        };
        if let (Some(links), Some(Senders::ByProcess)) = (&self.links, self.senders) {
            links.register_process(process.id(), slot);
        }
        process
    }
}
