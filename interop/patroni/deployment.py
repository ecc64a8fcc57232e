"""The initial state: three etcd members with users, a primary, a replica and a writer."""

import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from member import PASSWORD, Member
from node import PREFIX, Node
from processes import free_ports, wait_until
from writer import Writer


@dataclass
class Deployment:
    voters: list[Member]
    shadow: Member  # Not started yet.
    primary: Node
    replica: Node
    writer: Writer


@contextmanager
def deploy(logs: Path) -> Iterator[Deployment]:
    """Starts the processes. On exit, stops them and deletes their data."""
    with TemporaryDirectory(prefix="patroni-") as directory, ExitStack() as cleanup:
        data, ports = Path(directory), free_ports()
        *voters, shadow = (Member(name, data, logs, ports) for name in ("m1", "m2", "m3", "shadow"))
        for member in (*voters, shadow):
            cleanup.callback(member.stop, signal.SIGKILL)
        bootstrap(voters)
        enable_authentication(voters[0])

        primary, replica = (Node(name, data, logs, ports, voters) for name in ("primary", "replica"))
        for node in (primary, replica):
            cleanup.callback(node.close)
            node.start()
            wait_until(f"the {node.name} runs", node.healthy_cycles)
        writer = Writer(primary)
        cleanup.callback(writer.stop)
        yield Deployment(voters, shadow, primary, replica, writer)


def bootstrap(voters: list[Member]) -> None:
    peers = ",".join(f"{voter.name}={voter.peer_url}" for voter in voters)
    for voter in voters:
        voter.flags.append(f"--initial-cluster={peers}")
        voter.start()
    for voter in voters:
        voter.wait_until_healthy()
    # Patroni reads the cluster version once, and does not log in if it is still 3.0.
    wait_until("the cluster version is 3.5", lambda: cluster_versions(voters) == {"3.5.0"})


def cluster_versions(voters: list[Member]) -> set[str]:
    return {voter.request("/version")["etcdcluster"] for voter in voters}


def enable_authentication(member: Member) -> None:
    for name in ("root", "patroni", "shadow"):
        member.etcdctl("role", "add", name)
        member.etcdctl("user", "add", f"{name}:{PASSWORD}")
        member.etcdctl("user", "grant-role", name, name)
    member.etcdctl("role", "grant-permission", "patroni", "--prefix", "readwrite", PREFIX)
    member.etcdctl("role", "grant-permission", "shadow", "--prefix", "read", "")
    member.etcdctl("auth", "enable")
