"""An application that writes through the Service all the time, and remembers what was acknowledged."""

import json
import random
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

from control_plane import PROGRAMS, Object
from release import NAME, Release
from waiting import until

PAUSE_SECONDS = 0.05


class Writer:
    def __init__(self, release: Release, scheme: str, *flags: str) -> None:
        """`flags` are those of etcdctl for certificates and user."""
        self.acknowledged: dict[str, str] = {}
        self.longest_gap_seconds = 0.0
        self._release = release
        self._flags = [f"--endpoints={scheme}://{NAME}.{release.namespace}.svc.cluster.local:2379", "--command-timeout=3s", *flags]
        self._error = ""

    @contextmanager
    def running(self) -> Iterator[None]:
        """Writes during the block. At least one write succeeds before it, and one after it."""
        stopped = threading.Event()
        thread = threading.Thread(target=self._run, args=[stopped], daemon=True)
        self.longest_gap_seconds = 0
        thread.start()
        try:
            self._await_write()
            yield
            self._await_write()
        finally:
            stopped.set()
            thread.join()

    def verify(self) -> str:
        """Each member has each acknowledged write."""
        for pod in self._release.members().values():
            lines = self._release.etcdctl(pod, "get", "--prefix", "app/").splitlines()
            lost = self.acknowledged.items() - set(zip(lines[::2], lines[1::2], strict=True))
            assert not lost, f"{pod.name} lacks {len(lost)} of {len(self.acknowledged)} acknowledged writes, such as {min(lost)}"
        return f"all {len(self.acknowledged)} acknowledged writes are on every member"

    def etcdctl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(self.command(*arguments), capture_output=True, text=True)

    def response(self, *arguments: str) -> Object:
        result = self.etcdctl("--write-out=json", *arguments)
        assert result.returncode == 0, f"etcdctl {' '.join(arguments)}: {result.stderr}"
        return dict(json.loads(result.stdout))

    def command(self, *arguments: str) -> list[str]:
        """Runs etcdctl in the pod network and with cluster DNS, but with the files of the host."""
        sandbox, script = self._release.node.client_sandbox, 'mount --bind "$0" /etc && exec "$@"'
        enter = [*sandbox.nsenter, "unshare", "--mount", "sh", "-c", script, str(sandbox.etc)]
        return [*enter, str(PROGRAMS / "etcdctl"), *self._flags, *arguments]

    def _await_write(self) -> None:
        count = len(self.acknowledged)
        try:
            until("a write succeeds", lambda: len(self.acknowledged) > count)
        except AssertionError as error:
            raise AssertionError(f"{error}: {self._error}") from None

    def _run(self, stopped: threading.Event) -> None:
        last = time.monotonic()
        while not stopped.wait(PAUSE_SECONDS):
            key, value = f"app/{random.randbytes(8).hex()}", random.randbytes(16).hex()
            result = self.etcdctl("put", key, value)
            if result.returncode != 0:
                self._error = result.stderr
                continue
            self.acknowledged[key] = value
            now = time.monotonic()
            self.longest_gap_seconds, last = max(self.longest_gap_seconds, now - last), now
