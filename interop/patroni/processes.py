"""Child processes: running them, choosing their ports, and waiting for their effects."""

import random
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

TIMEOUT_SECONDS = 120


class Daemon:
    """A restartable process whose output is appended to one log."""

    def __init__(self, name: str, logs: Path) -> None:
        self.name = name
        self.log = logs / f"{name}.log"
        self.log.touch()
        self.process: subprocess.Popen[bytes] | None = None

    def spawn(self, *command: str | Path) -> None:
        assert not self.is_running()
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        if self.process:
            self.process.send_signal(how)
            self.process.wait(TIMEOUT_SECONDS)
            self.process = None


def run(*command: str | Path) -> str:
    """Returns the output of a command. Raises ChildProcessError if it fails."""
    result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    if result.returncode != 0:
        raise ChildProcessError(f"{' '.join(map(str, command))}: {result.stdout}{result.stderr}")
    return result.stdout.strip()


def wait_until(description: str, condition: Callable[[], object]) -> None:
    """Polls a condition. An OSError, such as a failed request or command, counts as false."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    last_error = None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except OSError as error:
            last_error = error
        time.sleep(0.5)
    raise AssertionError(f"timed out waiting until {description}") from last_error


def free_ports() -> Iterator[int]:
    """Yields ports below the ephemeral range, so no connection takes one during a restart."""
    ports = range(21000, 32000)
    for port in random.sample(ports, len(ports)):
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        yield port
