"""Long-lived clients that a procedure on a live cluster must not disturb."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count
from typing import Any

from hosts import Host, wait_until

TTL_SECONDS = 15
LOCK, SERVICE = "app/locks/job", "app/services/web"
_numbers = count()


class Clients:
    """A lock with a holder and a waiter, a registered instance, and a watch on a busy key."""

    def __init__(self, host: Host, etcdctl: str) -> None:
        """`etcdctl` is a command line whose user may read and write `app/`."""
        number = next(_numbers)
        self._host, self._etcdctl = host, etcdctl
        self._directory, self._counter = f"/run/clients-{number}", f"app/counters/{number}"
        self._pids: dict[str, int] = {}
        self._run(f"mkdir {self._directory}")

        lock = f"{etcdctl} lock --ttl {TTL_SECONDS} {LOCK} --"
        self._start("holder", f"{lock} sh -c 'echo holds; exec sleep infinity'")
        wait_until("the lock is held", lambda: "holds" in self._output("holder"))
        self._start("waiter", f"{lock} echo holds")
        wait_until("the lock has a waiter", lambda: len(self._get(f"--prefix {LOCK}/")) == 2)

        self._lease = self._run(f"{etcdctl} lease grant {TTL_SECONDS}").split()[1]
        self._start("registration", f"{etcdctl} lease keep-alive {self._lease}")
        self._run(f"""{etcdctl} put {SERVICE}/{number} '{{"Addr":"10.0.1.1:80"}}' --lease {self._lease}""")
        self._keys = self._leased_keys()

        revision = json.loads(self._run(f"{etcdctl} put {self._counter} tick -w json"))["header"]["revision"]
        self._start("watch", f"{etcdctl} watch {self._counter} --rev {revision} -w json")
        self._start("writer", f"""sh -c 'while sleep 1; do "$@"; done' - {etcdctl} put {self._counter} tick""")

    def check(self) -> None:
        """No client has lost anything, and the lock's queue is as it was."""
        for name, pid in self._pids.items():
            assert self._host.succeeds(f"kill -0 {pid}"), f"the {name} has exited: {self._output(name)[-1000:]}"
        assert "holds" not in self._output("waiter"), "the lock has had two holders"
        wait_until("a write succeeds", lambda: self._host.succeeds(f"{self._etcdctl} put {self._counter} tick"))
        keys = self._leased_keys()
        assert keys == self._keys, f"the keys of the lock and the service were\n{self._keys}\nbut are\n{keys}"

        [counter] = self._get(self._counter)
        wait_until("the watch has caught up", lambda: counter["version"] in self._watched_versions())
        versions = self._watched_versions()
        assert versions == list(range(1, len(versions) + 1)), f"the watch has missed or repeated events: {versions}"

    def check_interrupted(self) -> None:
        """The cluster was replaced by one without the lock. The clients have noticed, and have not gone on in silence."""
        for name in "holder", "watch":
            wait_until(f"the {name} has exited", partial(self._host.succeeds, f"! kill -0 {self._pids[name]}"))
        assert "watch was canceled" in self._output("watch"), self._output("watch")[-1000:]
        versions = self._watched_versions()
        assert versions == list(range(1, len(versions) + 1)), f"the watch has missed or repeated events: {versions}"
        assert "holds" not in self._output("waiter"), "the lock has passed on in a cluster that lacks its queue"
        self.kill()

    def release(self) -> None:
        """The lock passes to the waiter, and the instance leaves with its lease."""
        self._run(f"kill {self._pids['holder']}; {self._etcdctl} lease revoke {self._lease}")
        wait_until("the waiter holds the lock", lambda: "holds" in self._output("waiter"))
        wait_until("the lock and the service have no keys", lambda: not self._leased_keys())

    def kill(self) -> None:
        self._host.run("kill -9 -- " + " ".join(f"-{pid}" for pid in self._pids.values()))

    def _start(self, name: str, command: str) -> None:
        self._pids[name] = int(self._run(f"setsid {command} </dev/null &>{self._directory}/{name} & echo $!"))

    def _output(self, name: str) -> str:
        file = self._host.file(f"{self._directory}/{name}")
        return file.read_text() if file.exists() else ""

    def _run(self, command: str) -> str:
        result = self._host.run(command)
        assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
        return result.stdout

    def _get(self, arguments: str) -> list[Any]:
        return list(json.loads(self._run(f"{self._etcdctl} get {arguments} -w json")).get("kvs", []))

    def _leased_keys(self) -> list[Any]:
        return self._get(f"--prefix {LOCK}/") + self._get(f"--prefix {SERVICE}/")

    def _watched_versions(self) -> list[int]:
        lines = self._output("watch").splitlines(keepends=True)
        responses = [json.loads(line) for line in lines if line.startswith('{"Header"') and line.endswith("\n")]
        return [event["kv"]["version"] for response in responses for event in response["Events"] or []]


@contextmanager
def undisturbed(host: Host, etcdctl: str) -> Iterator[None]:
    """Fails if the enclosed steps break the lock, the registration or the watch."""
    clients = Clients(host, f"{etcdctl} --command-timeout 30s")
    yield
    clients.check()
    clients.release()
    clients.kill()
