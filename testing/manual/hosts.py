"""Test hosts: each has its own address, file system and systemd."""

import os
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from network import DEVICE, Network

ADDRESSES = {"workstation": "10.0.0.100"} | {f"m{n}": f"10.0.0.{n}" for n in range(1, 5)}
ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root"}
TIMEOUT_SECONDS = 120


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.1)


def own_cgroup() -> Path:
    mount = subprocess.check_output(["findmnt", "--first-only", "--noheadings", "--types", "cgroup2", "--output", "TARGET"], text=True)
    return Path(mount.strip() + Path("/proc/self/cgroup").read_text().split("0::")[1].strip())


class Host:
    def __init__(self, name: str, directory: Path, shared: Path, packages: Path, network: Network) -> None:
        """Boots a host that has `shared` at /mnt/backup, and `packages` at /opt/images."""
        self.name, self.address, self._network = name, ADDRESSES[name], network
        self._cgroup = Path(tempfile.mkdtemp(prefix="manual-", dir=own_cgroup()))
        in_cgroup = ["sh", "-c", 'echo 0 >"$0/cgroup.procs" && exec "$@"', str(self._cgroup)]
        unshare = ["unshare", "--mount", "--pid", "--net", "--uts", "--ipc", "--cgroup", "--fork", "--kill-child"]
        boot = [str(Path(__file__).with_name("boot.sh")), name, tempfile.mkdtemp(dir=directory), str(shared), str(packages)]
        self._parent = subprocess.Popen([*in_cgroup, *unshare, *boot], stdin=subprocess.DEVNULL, env=ENVIRONMENT)
        find_systemd = f"pgrep --exact --parent {self._parent.pid} systemd"
        wait_until(f"{name} runs systemd", lambda: subprocess.getoutput(find_systemd))
        self.pid = int(subprocess.getoutput(find_systemd))
        self._bash = ["nsenter", "--all", "--target", str(self.pid), "env", "--chdir=/root", "bash", "-eo", "pipefail"]
        network.attach(self.pid, self.address)
        wait_until(f"{name} has booted", lambda: self.succeeds("systemctl is-active systemd-journald"))
        self._shell = subprocess.Popen(self._bash, stdin=subprocess.PIPE, env=ENVIRONMENT, bufsize=0)

    def file(self, path: str) -> Path:
        """A file of the host. Relative paths start in root's home directory."""
        return Path(f"/proc/{self.pid}/root{Path('/root', path)}")

    def type(self, commands: str) -> str:
        """Runs commands in the operator's shell, which keeps its variables. Returns stdout and stderr. Every command must succeed."""
        output, done = self.file("/run/output"), self.file("/run/done")
        self.file("/run/commands").write_text(commands)
        for file in (output, done):
            file.unlink(missing_ok=True)
        assert self._shell.stdin
        self._shell.stdin.write(b". /run/commands </dev/null >/run/output 2>&1; touch /run/done\n")
        try:
            wait_until("the commands end", lambda: done.exists() or self._shell.poll() is not None)
            assert done.exists(), f"exit code {self._shell.returncode}"
        except AssertionError as error:
            raise AssertionError(f"{self.name}: {error}\n{commands}\n{output.read_text()[-4000:]}") from None
        return output.read_text()

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        """Runs a command in a new shell."""
        return subprocess.run(self._bash, input=command, env=ENVIRONMENT, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)

    def in_network(self, *command: str | Path) -> list[str | Path]:
        """A command line that runs one of this machine's tools with the host's address."""
        return ["nsenter", "--net", "--target", str(self.pid), *command]

    def change_address(self, address: str) -> None:
        self._network.detach(self.address)
        wait_until("the old interface is gone", lambda: not self.succeeds(f"ip link show {DEVICE}"))
        self.address = address
        self._network.attach(self.pid, address)

    def succeeds(self, command: str) -> bool:
        return self.run(command).returncode == 0

    def destroy(self) -> None:
        """Cuts the power and discards the disk."""
        self._network.detach(self.address)
        self._parent.kill()
        self._shell.communicate()
        self._parent.wait()
        wait_until(f"{self.name} is down", lambda: "populated 0" in (self._cgroup / "cgroup.events").read_text())
        for cgroup, _, _ in os.walk(self._cgroup, topdown=False):
            os.rmdir(cgroup)
