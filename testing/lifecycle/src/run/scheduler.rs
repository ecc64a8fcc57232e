//! The scheduler of pod stories: gives each start of a host another address, and publishes it late.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::process::Command;
use std::time::Duration;

use retcd_testkit::{Pods, Port, Process};

use super::Run;
use super::host::Addresses;
use crate::mount::Mount;
use crate::story::pick;

const METRICS_PORT: u16 = 2381;
/// How long a name may stay stale or missing after a start.
const LAGS_MS: &[u64] = &[0, 0, 500, 3000];

#[derive(Debug)]
pub(super) struct Scheduler {
    pods: Pods,
    /// The address of each host's latest pod, unless another pod has got it since.
    addresses: BTreeMap<usize, Ipv4Addr>,
    /// The next pod gets the address of this host, which is killed for that.
    pub(super) displaced: Option<usize>,
    /// Lets the operator's commands resolve the pods' names.
    _resolver: Mount,
}

impl Scheduler {
    pub(super) fn new() -> Self {
        let pods = Pods::create();
        let resolver = Mount::file(&pods.resolver_settings(), "/etc/resolv.conf".as_ref());
        Scheduler { pods, addresses: BTreeMap::new(), displaced: None, _resolver: resolver }
    }

    pub(super) fn pods(&self) -> &Pods {
        &self.pods
    }

    pub(super) fn addresses(
        &self,
        slot: usize,
        name: &str,
        scheme: &'static str,
        has_links: bool,
    ) -> Addresses {
        let port = |number| Port::of_pod(self.pods.service_address(slot), number);
        Addresses {
            scheme,
            client: port(Pods::CLIENT_PORT),
            peer: port(if has_links { Pods::PROXIED_PEER_PORT } else { Pods::PEER_PORT }),
            proxy: None,
            metrics: port(METRICS_PORT),
            pod_name: Some(format!("{}:{}", Pods::host_name(name), Pods::PEER_PORT)),
        }
    }
}

impl Run {
    /// Runs a command on a host, in a new pod if the story has pods.
    pub(super) fn spawn(&mut self, slot: usize, command: &mut Command) -> Process {
        let process = match self.place(slot) {
            Some(pod) => {
                if let Some(links) = &self.links {
                    let target = self.hosts[slot].addresses.peer.socket_address();
                    links.add_proxy(slot, pod.listen(Pods::PEER_PORT), target);
                }
                let certificates = self.settings.certificate_dir();
                let volumes: Vec<_> =
                    certificates.as_deref().into_iter().chain([self.dir.path()]).collect();
                pod.run(command, &volumes)
            }
            None => Process::spawn(command),
        };
        if let Some(links) = &self.links {
            links.register_process(process.id(), slot);
        }
        process
    }

    /// Half of the pods get the address of another host that is down, if there is one.
    fn place(&mut self, slot: usize) -> Option<retcd_testkit::Pod> {
        let scheduler = self.scheduler.as_mut()?;
        let displaced = scheduler.displaced.take();
        if let Some(host) = displaced.map(|slot| &mut self.hosts[slot]) {
            (host.running, host.state) = (None, super::host::State::Stopped);
        }
        let is_down = |other: &usize| *other != slot && self.hosts[*other].is_down();
        let former_owner = scheduler.addresses.keys().copied().find(is_down);
        let former_owner = displaced.or_else(|| former_owner.filter(|_| self.rng.chance(50)));
        let address = former_owner.and_then(|owner| scheduler.addresses.remove(&owner));
        let address = address.unwrap_or_else(|| scheduler.pods.new_address());
        scheduler.addresses.insert(slot, address);

        let (name, names) = (&self.hosts[slot].name, scheduler.pods.names());
        let lag = Duration::from_millis(pick(&mut self.rng, LAGS_MS));
        let is_missing = self.rng.one_in(3);
        if is_missing {
            names.remove(name);
        }
        names.publish(name, address, lag);
        let pod = scheduler.pods.add(name, slot, address);
        let until_then = if is_missing { "missing" } else { "stale" };
        self.log(format_args!("{name} gets {address}; its name is {until_then} for {lag:?}"));
        Some(pod)
    }
}
