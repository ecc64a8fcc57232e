"""A database node: Patroni with its default timeouts, and the PostgreSQL server that it manages."""

import json
import os
import re
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from member import PASSWORD, Member
from processes import Daemon, run

SCOPE = "database"
PREFIX = f"/service/{SCOPE}/"

# PostgreSQL refuses to run as root. In a user namespace it has another user ID, and can still read
# the caller's cache of tools.
AS_USER = ["unshare", "--map-user=nobody", "--map-group=nogroup"] if os.geteuid() == 0 else []


class Node(Daemon):
    def __init__(self, name: str, data: Path, logs: Path, ports: Iterator[int], voters: list[Member]) -> None:
        super().__init__(name, logs)
        self.data = data / name
        self.config = data / f"{name}.yaml"
        address, api = (f"127.0.0.1:{next(ports)}" for _ in range(2))
        self.psql = ["psql", "-XAtq", "--set=ON_ERROR_STOP=1", f"postgresql://postgres:{PASSWORD}@{address}/postgres"]
        settings = {
            "scope": SCOPE,
            "name": name,
            # Logs each member list that Patroni reads.
            "log": {"loggers": {"patroni.dcs.etcd": "DEBUG"}},
            "restapi": {"listen": api, "connect_address": api},
            "etcd3": {"hosts": [voter.address for voter in voters], "username": "patroni", "password": PASSWORD},
            "bootstrap": {"dcs": {"postgresql": {"use_slots": True}}, "initdb": ["no-sync", "no-locale"]},
            "watchdog": {"mode": "off"},
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(self.data),
                "pgpass": str(data / f"{name}.pgpass"),
                "authentication": {
                    "superuser": {"username": "postgres", "password": PASSWORD},
                    "replication": {"username": "replicator", "password": PASSWORD},
                },
                "pg_hba": [f"host {database} all 127.0.0.1/32 scram-sha-256" for database in ("all", "replication")],
                "parameters": {"unix_socket_directories": "", "fsync": "off", "shared_buffers": "16MB"},
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
            },
        }
        self.config.write_text(json.dumps(settings))

    def start(self) -> None:
        self.spawn(*AS_USER, "patroni", self.config)

    def close(self) -> None:
        self.stop(signal.SIGKILL)
        with suppress(ChildProcessError):
            run(*AS_USER, "pg_ctl", "stop", "--mode=immediate", "--pgdata", self.data)

    def query(self, sql: str) -> str:
        return run(*self.psql, "--command", sql)

    def logged(self, pattern: str) -> list[str]:
        return re.findall(pattern, self.log.read_text())

    def endpoint(self) -> str:
        """The client URL that Patroni uses now."""
        return self.logged(r"Selected new etcd server (\S+)")[-1]

    def member_lists(self) -> list[str]:
        return self.logged(r"Retrieved list of machines: (.*)")

    def healthy_cycles(self) -> int:
        """Counts the cycles in which Patroni held the leader lock or followed its holder."""
        return len(self.logged(r"no action\. I am .*(the leader with the lock|following a leader)"))
