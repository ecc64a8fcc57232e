"""The hosts of one scenario, an application that writes to them, and the checks of its data."""

import json
import os
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from itertools import count
from pathlib import Path
from threading import Event
from typing import Any

from clients import Clients, undisturbed
from hosts import ADDRESSES, Host, wait_until
from network import Network
from pages import Block

MEMBERS = ("m1", "m2", "m3")
# Operators often have this variable, and etcdctl refuses `--endpoints` beside it.
ENDPOINTS = os.environ.get("ENDPOINTS", ",".join(f"{ADDRESSES[name]}:2379" for name in MEMBERS))


class Lab:
    def __init__(self, directory: Path, packages: Path, network: Network) -> None:
        self._directory, self._packages, self._network = directory, packages, network
        self._backup = Path(tempfile.mkdtemp(dir=directory))
        self._backup.chmod(0o755)
        self._numbers = count()
        self.hosts: dict[str, Host] = {}
        self.acknowledged: set[str] = set()
        self.workstation = self["workstation"]
        self.workstation.type("ln -s images/retcd /opt/tools; PATH=$PATH:/opt/tools/usr/bin")

    def __getitem__(self, name: str) -> Host:
        """The host with this name. It is booted if it does not exist."""
        if name not in self.hosts:
            self.hosts[name] = host = Host(name, self._directory, self._backup, self._packages, self._network)
            if ENDPOINTS:
                host.type(f"export ETCDCTL_ENDPOINTS={ENDPOINTS}")
        return self.hosts[name]

    def destroy(self, *names: str) -> None:
        for name in names:
            self.hosts.pop(name).destroy()

    def follow(self, blocks: list[Block], on: Sequence[str] = (), **placeholders: str) -> str:
        """Runs blocks on the hosts that they name, unless `on` names others. Returns their output."""
        output = ""
        for block in blocks:
            commands = block.commands
            for placeholder, value in placeholders.items():
                commands = commands.replace(placeholder, value)
            for name in on or block.hosts():
                print(f"  {name}: {block.heading}", flush=True)
                output += self[name].type(commands)
        return output

    def etcdctl(self, user: str, *members: str) -> str:
        """The workstation's etcdctl, with a user's certificate."""
        endpoints = ",".join(f"https://{ADDRESSES[name]}:2379" for name in members)
        return f"/opt/tools/usr/bin/etcdctl --endpoints {endpoints} --cacert pki/ca.crt --cert pki/{user}.crt --key pki/{user}.key"

    def plaintext_etcdctl(self) -> str:
        """The workstation's etcdctl, for a cluster without TLS."""
        return "/opt/tools/usr/bin/etcdctl --endpoints " + ",".join(f"{ADDRESSES[name]}:2379" for name in MEMBERS)

    def ask(self, member: str, command: str) -> str:
        """The output of an etcdctl command by root."""
        result = self.workstation.run(f"{self.etcdctl('root', member)} --command-timeout 30s {command}")
        assert result.returncode == 0, f"{member}: {command}: {result.stdout}{result.stderr}"
        return result.stdout

    def ask_json(self, member: str, command: str) -> Any:
        return json.loads(self.ask(member, f"{command} -w json"))

    def try_put(self, *members: str) -> bool:
        key = f"app/data/{next(self._numbers)}"
        is_acknowledged = self.workstation.succeeds(f"{self.etcdctl('app', *members)} put {key} value-of-{key}")
        if is_acknowledged:
            self.acknowledged.add(key)
        return is_acknowledged

    def clients(self) -> Clients:
        return Clients(self.workstation, self.etcdctl("app", *MEMBERS))

    def undisturbed(self, members: Sequence[str] = MEMBERS) -> AbstractContextManager[None]:
        """Keeps the application's lock, registration and watch running, and checks them."""
        return undisturbed(self.workstation, self.etcdctl("app", *members))

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Like `undisturbed`, and the application also writes keys that `check` looks for."""
        stop, before = Event(), len(self.acknowledged)

        def write() -> None:
            while not stop.wait(0.1):
                self.try_put(*MEMBERS)

        with self.undisturbed(), ThreadPoolExecutor() as pool:
            writer = pool.submit(write)
            try:
                yield
            finally:
                stop.set()
            writer.result()
        assert len(self.acknowledged) > before, "no write was acknowledged"

    def check(self, voters: Sequence[str] = MEMBERS, observers: Sequence[str] = (), arbiters: Sequence[str] = ()) -> None:
        """The cluster has exactly these members and accepts writes. Each member has all acknowledged ones, and enforces permissions."""
        wait_until("a write succeeds", lambda: self.try_put(*voters))
        listed = [(it["name"], it["peerURLs"], it.get("isLearner", False)) for it in self.ask_json(voters[0], "member list")["members"]]
        names = sorted([*voters, *observers, *arbiters])
        assert sorted(listed) == [(name, [f"https://{ADDRESSES[name]}:2380"], name in observers) for name in names], listed
        for name in [*voters, *observers]:
            values = self.ask(name, "get --prefix app/data/ --print-value-only").split()
            missing = {f"value-of-{key}" for key in self.acknowledged} - set(values)
            assert not missing, f"{name} lacks {missing}"
            assert "permission denied" in self.workstation.run(f"{self.etcdctl('app', name)} get other").stderr
