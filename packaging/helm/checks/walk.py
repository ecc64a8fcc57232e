"""Runs the scenarios side by side, on one control plane. check.sh starts this in namespaces of its own."""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import scenarios
from control_plane import ControlPlane
from node import Node
from release import Release


def main(names: list[str]) -> int:
    if unknown := set(names) - scenarios.ALL.keys():
        sys.exit(f"unknown scenarios {sorted(unknown)}: there are {', '.join(scenarios.ALL)}")
    if os.getpid() != 1:
        sys.exit("run packaging/helm/check.sh: the walk relies on its namespaces")
    # Process 1 ignores signals that have no handler. Its exit ends all other processes.
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: os._exit(1))
    begun = time.monotonic()
    os.umask(0o022)
    for variable in [name for name in os.environ if name.lower().endswith("_proxy") or name.startswith(("ETCD", "HELM_", "KUBE"))]:
        del os.environ[variable]
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    work = Path(tempfile.mkdtemp(prefix="retcd-chart-"))
    print(f"the walk keeps its logs in {work} unless it passes", flush=True)
    threading.excepthook = abort
    api = ControlPlane(work / "control-plane")
    node = Node(api, work / "node")

    def passes(name: str) -> bool:
        try:
            release = Release(api, node, name, work / name)
            scenarios.ALL[name](release)
            release.uninstall()
            killed = [pod.log.name for pod in node.history if pod.namespace == name and pod.has_ignored_sigterm]
            assert not killed, f"pods have ignored SIGTERM until the end of their grace period: {killed}"
        except Exception:
            print(f"FAILED: {name}\n{traceback.format_exc()}", flush=True)
            return False
        return True

    with ThreadPoolExecutor(len(names)) as threads:
        failures = list(threads.map(passes, names)).count(False)
    print(f"{len(names) - failures} of {len(names)} scenarios have passed, in {time.monotonic() - begun:.0f} s", flush=True)
    if not failures:
        node.stop()
        shutil.rmtree(work, ignore_errors=True)
    return 1 if failures else 0


def abort(failure: threading.ExceptHookArgs) -> None:
    """Without the stand-in for the node, or the writer, the walk proves nothing."""
    traceback.print_exception(failure.exc_value)
    os._exit(1)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:] or list(scenarios.ALL)))
