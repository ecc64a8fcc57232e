"""A member of the etcd cluster, which runs either etcd or retcd on the same data directory."""

import base64
import json
import os
from collections.abc import Iterator
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from processes import Daemon, run, wait_until

ETCD = Path(os.environ["ETCD_OLDER"]) / "etcd"
RETCD = Path(os.environ["ETCD_BIN"])
PASSWORD = "test-password"


class Member(Daemon):
    def __init__(self, name: str, data: Path, logs: Path, ports: Iterator[int]) -> None:
        super().__init__(name, logs)
        self.data = data / name
        self.address = f"127.0.0.1:{next(ports)}"
        self.url = f"http://{self.address}"
        self.peer_url = f"http://127.0.0.1:{next(ports)}"
        self.program = ETCD
        self.flags = [
            f"--name={name}",
            f"--data-dir={self.data}",
            f"--listen-client-urls={self.url}",
            f"--advertise-client-urls={self.url}",
            f"--listen-peer-urls={self.peer_url}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            "--bcrypt-cost=4",
        ]
        self.retcd_flags: list[str] = []
        self.token = ""

    def start(self) -> None:
        self.spawn(self.program, *self.flags, *(self.retcd_flags if self.program == RETCD else []))

    def wait_until_healthy(self) -> None:
        def is_healthy() -> bool:
            assert self.is_running(), f"{self.name} exited"
            return bool(self.request("/health")["health"] == "true")

        wait_until(f"{self.name} is healthy", is_healthy)

    def etcdctl(self, *arguments: str) -> str:
        """Runs the etcdctl of this member's current release as root."""
        options = [f"--endpoints={self.url}", f"--user=root:{PASSWORD}", "--dial-timeout=30s", "--command-timeout=30s"]
        return run(self.program.with_name("etcdctl"), *options, *arguments)

    def get(self, key: str, revision: int = 0) -> dict[str, str] | None:
        """Returns a key's metadata and decoded value."""
        found = self.call("kv/range", key=base64.b64encode(key.encode()).decode(), revision=revision).get("kvs")
        return {**found[0], "value": base64.b64decode(found[0]["value"]).decode()} if found else None

    def call(self, method: str, **fields: object) -> Any:
        """Calls the JSON gateway as root.

        Tokens are reused: logins are log entries, and would hide bugs of an idle cluster.
        """
        with suppress(OSError):
            return self.request(f"/v3/{method}", fields)
        self.token = ""
        self.token = self.request("/v3/auth/authenticate", {"name": "root", "password": PASSWORD})["token"]
        return self.request(f"/v3/{method}", fields)

    def request(self, path: str, fields: dict[str, object] | None = None) -> Any:
        with closing(HTTPConnection(self.address, timeout=10)) as connection:
            if fields is None:
                connection.request("GET", path)
            else:
                connection.request("POST", path, json.dumps(fields), {"Authorization": self.token} if self.token else {})
            response = connection.getresponse()
            body = response.read().decode()
        if response.status != 200:
            raise OSError(f"{self.name} answered {path} with {body}")
        return json.loads(body)
