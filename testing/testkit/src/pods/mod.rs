//! Hosts that are containers, on a network like that of Kubernetes.
//!
//! ```text
//!   the test ── 10.N.0.1, the gateway and name server
//!      ├── pod m0 ── 10.N.2.7   its own address: new at each start, published by name
//!      │             10.N.1.0   its Service address: always the same, for the test's clients
//!      └── pod m1 ── …
//! ```
//!
//! An address without a pod is silent. A Service address without a pod refuses connections. The
//! process must be in mount and network namespaces of its own, so nothing else sees the network.

mod container;
mod name_server;

use std::fs::File;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU8, AtomicU16, Ordering};

use tempfile::TempDir;

pub(crate) use container::Container;
pub use name_server::NameServer;

use crate::{Process, TIMEOUT, sandbox};

const DOMAIN: &str = "etcd.test.svc.cluster.local";
const MEMORY_BYTES: u64 = 2 << 30;
/// The number of Service addresses.
const SLOTS_MAX: u8 = 64;

/// A pod network with its name server.
#[derive(Debug)]
pub struct Pods {
    /// The second byte of all addresses.
    subnet: u8,
    names: NameServer,
    addresses_used: AtomicU16,
    dir: TempDir,
}

impl Pods {
    /// What [`Pods::are_available`] checks.
    pub const NEEDS: &str = "root, runc and ip, for pods";
    pub const CLIENT_PORT: u16 = 2379;
    pub const PEER_PORT: u16 = 2380;
    /// The peer port of a member behind a proxy, which has taken the usual one.
    pub const PROXIED_PEER_PORT: u16 = 12380;

    pub fn are_available() -> bool {
        sandbox::is_inside() && system_command("runc").arg("--version").output().is_ok()
    }

    /// # Panics
    /// Pods are not available.
    pub fn create() -> Self {
        static SUBNETS_USED: AtomicU8 = AtomicU8::new(0);
        assert!(Self::are_available(), "this needs {}", Self::NEEDS);
        let subnet = SUBNETS_USED.fetch_add(1, Ordering::Relaxed);
        let gateway = Ipv4Addr::new(10, subnet, 0, 1);
        configure(
            None,
            &[
                format!("address replace {gateway}/32 dev lo"),
                format!("route replace local 10.{subnet}.1.0/24 dev lo table main"),
                format!("route replace blackhole 10.{subnet}.0.0/16"),
            ],
        );
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("root can enable forwarding");
        let dir = TempDir::new().expect("a temporary directory can be made");
        let search = "test.svc.cluster.local svc.cluster.local cluster.local";
        let settings = format!("search {search}\nnameserver {gateway}\noptions ndots:5\n");
        std::fs::write(dir.path().join("resolv.conf"), settings).expect("a file can be written");
        Pods { subnet, names: NameServer::start(gateway), addresses_used: AtomicU16::new(0), dir }
    }

    pub fn names(&self) -> &NameServer {
        &self.names
    }

    /// The `resolv.conf` of the pods.
    pub fn resolver_settings(&self) -> PathBuf {
        self.dir.path().join("resolv.conf")
    }

    /// The full name of a pod.
    pub fn host_name(name: &str) -> String {
        format!("{name}.{DOMAIN}")
    }

    pub fn service_address(&self, slot: usize) -> Ipv4Addr {
        let slot = u8::try_from(slot).ok().filter(|slot| *slot < SLOTS_MAX);
        Ipv4Addr::new(10, self.subnet, 1, slot.expect("there are enough Service addresses"))
    }

    /// What a certificate of all pods names. The gateway is the source of proxied connections.
    pub fn certificate_hosts(&self) -> Vec<String> {
        let services = (0..SLOTS_MAX).map(|slot| self.service_address(slot.into()));
        let addresses = services.chain([self.gateway()]).map(|address| address.to_string());
        addresses.chain([Self::host_name("*")]).collect()
    }

    /// An address that no pod has had.
    pub fn new_address(&self) -> Ipv4Addr {
        let [high, low] = (512 + self.addresses_used.fetch_add(1, Ordering::Relaxed)).to_be_bytes();
        Ipv4Addr::new(10, self.subnet, high, low)
    }

    /// Creates the network of a pod. The caller publishes its name.
    pub fn add(&self, name: &str, slot: usize, address: Ipv4Addr) -> Pod {
        static PODS_MADE: AtomicU16 = AtomicU16::new(0);
        let link = format!("pod{}", PODS_MADE.fetch_add(1, Ordering::Relaxed));
        let dir = TempDir::new().expect("a temporary directory can be made");
        let pod = Pod { dir, link, memory_bytes: MEMORY_BYTES };
        let (namespace, link) = (pod.namespace(), &pod.link);
        let hosts = format!("127.0.0.1 localhost\n{address} {} {name}\n", Self::host_name(name));
        std::fs::write(pod.dir.path().join("hosts"), hosts).expect("a file can be written");
        std::fs::copy(self.resolver_settings(), pod.dir.path().join("resolv.conf"))
            .expect("a file can be copied");
        File::create(&namespace).expect("a file can be written");
        run(
            system_command("unshare").args([&format!("--net={}", namespace.display()), "true"]),
            "",
        );
        let (service, gateway) = (self.service_address(slot), self.gateway());
        configure(
            None,
            &[
                format!("link add {link} type veth peer name eth0 netns {}", namespace.display()),
                format!("link set {link} up"),
            ],
        );
        configure(
            Some(&namespace),
            &[
                "link set lo up".to_owned(),
                "link set eth0 up".to_owned(),
                format!("address add {address}/32 dev eth0"),
                format!("address add {service}/32 dev eth0"),
                format!("route add default via {gateway} dev eth0 onlink src {address}"),
            ],
        );
        let route = |to| format!("route replace {to}/32 dev {link} src {gateway}");
        configure(None, &[address, service].map(route));
        pod
    }

    fn gateway(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, self.subnet, 0, 1)
    }
}

/// The network of one pod. When it is dropped, its connections go silent, as with a lost node.
#[derive(Debug)]
pub struct Pod {
    dir: TempDir,
    link: String,
    memory_bytes: u64,
}

impl Pod {
    /// Replaces the default memory limit of 2 GiB.
    #[must_use]
    pub fn with_memory_limit(mut self, bytes: u64) -> Self {
        self.memory_bytes = bytes;
        self
    }

    /// Listens on a port of the pod, for a proxy in front of its program.
    pub fn listen(&self, port: u16) -> TcpListener {
        let bind = || {
            #[cfg(target_os = "linux")]
            {
                let namespace = File::open(self.namespace())?;
                rustix::thread::move_into_link_name_space(
                    std::os::fd::AsFd::as_fd(&namespace),
                    None,
                )?;
            }
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))
        };
        let bound = std::thread::scope(|scope| scope.spawn(bind).join());
        bound.expect("the thread does not panic").expect("a new pod has free ports")
    }

    /// Runs the command as process 1. It owns the `volumes`, which keep their paths.
    pub fn run(self, command: &Command, volumes: &[&Path]) -> Process {
        Container::start(self, command, volumes)
    }

    fn namespace(&self) -> PathBuf {
        self.dir.path().join("network")
    }

    fn disconnect(&self) {
        // The link may be gone already.
        let _ = system_command("ip").args(["link", "delete", &self.link]).output();
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        self.disconnect();
        let _ = system_command("umount").arg(self.namespace()).output();
    }
}

fn system_command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env("PATH", std::env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin");
    command
}

/// Runs commands of `ip`, in a pod's namespace or else in the process's.
fn configure(namespace: Option<&Path>, commands: &[String]) {
    let mut command = system_command("nsenter");
    let namespace = namespace.unwrap_or_else(|| Path::new("/proc/self/ns/net"));
    command.arg(format!("--net={}", namespace.display()));
    run(command.args(["ip", "-batch", "-"]), &(commands.join("\n") + "\n"));
}

fn run(command: &mut Command, input: &str) {
    let mut process = Process::spawn(command);
    process.send_all(input.as_bytes());
    let status = process.wait(TIMEOUT);
    assert!(status.success(), "{command:?} fails:\n{input}{}", process.last_lines(10));
}
