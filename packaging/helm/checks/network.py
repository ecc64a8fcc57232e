"""The pod network: a namespace and an address for each pod, routed through the walk's namespace."""

import ipaddress
import random
import subprocess
import threading
from dataclasses import dataclass
from pathlib import Path

PODS = ipaddress.ip_network("10.244.0.0/16")
GATEWAY = "169.254.1.1"
NAME_SERVER = "10.96.0.10"
DOMAIN = "cluster.local"


@dataclass
class Sandbox:
    """A network namespace. `pause` keeps it alive, and `etc` has the resolver's files."""

    owner: str
    address: str
    pause: subprocess.Popen[bytes]
    etc: Path

    @property
    def namespace(self) -> str:
        return f"/proc/{self.pause.pid}/ns/net"

    @property
    def nsenter(self) -> list[str]:
        """The prefix that runs a command in the namespace."""
        return ["nsenter", f"--net={self.namespace}"]

    @property
    def device(self) -> str:
        """The node's end of the link."""
        return f"veth{self.pause.pid}"


class Network:
    def __init__(self, work: Path) -> None:
        self._work = work
        self._unused = iter(PODS.hosts())
        self._freed: list[Sandbox] = []
        self._lock = threading.Lock()
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        # Packets for an address without a pod are dropped silently, so connections to it hang.
        configure([f"address add {GATEWAY} dev lo", f"address add {NAME_SERVER} dev lo", f"route add blackhole {PODS}"])

    def attach(self, namespace: str, hostname: str, subdomain: str | None = None) -> Sandbox:
        pause = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo && exec sleep infinity"], stdout=subprocess.PIPE)
        assert pause.stdout
        with pause.stdout as ready:
            assert ready.readline(), "unshare cannot create a network namespace"
        owner = f"{namespace}/{hostname}"
        sandbox = Sandbox(owner, self._allocate(owner), pause, self._work / f"etc-{pause.pid}")
        address, device = sandbox.address, sandbox.device
        configure([f"link add {device} up type veth peer name eth0 netns {pause.pid}", f"route add {address} dev {device}"])
        inside = ["link set lo up", "link set eth0 up", f"address add {address} dev eth0"]
        configure([*inside, f"route add default via {GATEWAY} dev eth0 onlink"], *sandbox.nsenter)

        names = f"{hostname}.{subdomain}.{namespace}.svc.{DOMAIN} {hostname}" if subdomain else hostname
        search = f"{namespace}.svc.{DOMAIN} svc.{DOMAIN} {DOMAIN}"
        sandbox.etc.mkdir(parents=True, exist_ok=True)
        (sandbox.etc / "hosts").write_text(f"127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n{address} {names}\n")
        (sandbox.etc / "resolv.conf").write_text(f"search {search}\nnameserver {NAME_SERVER}\noptions ndots:5\n")
        # The order of musl, with which releases are linked.
        (sandbox.etc / "nsswitch.conf").write_text("hosts: files dns\n")
        return sandbox

    def detach(self, sandbox: Sandbox) -> None:
        configure([f"link delete {sandbox.device}"])
        sandbox.pause.kill()
        sandbox.pause.wait()
        with self._lock:
            self._freed.append(sandbox)

    def _allocate(self, owner: str) -> str:
        """Half of the pods get an address that another pod just freed. DNS may still have it."""
        with self._lock:
            others = [sandbox for sandbox in self._freed if sandbox.owner != owner]
            if others and random.random() < 0.5:
                self._freed.remove(others[-1])
                return others[-1].address
            return str(next(self._unused))


def configure(commands: list[str], *prefix: str) -> None:
    subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(commands) + "\n", text=True, check=True)
