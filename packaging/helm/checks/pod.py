"""What a kubelet does for one pod: runs its containers in order, probes and restarts them, and reports."""

import subprocess
import threading
import time
import urllib.request
from datetime import UTC, datetime
from pathlib import Path

import image
from container import NotYet, Runtime
from control_plane import ApiError, ControlPlane, Object
from network import Network
from runc import Container
from waiting import PAUSE_SECONDS

# A kubelet waits 10 s and more.
RESTART_SECONDS = 2
# Process 1 ignores SIGTERM until it has installed a handler. A kubelet does not stop a container
# that soon after its start either.
MIN_RUN_SECONDS = 1


class Probe:
    """An HTTP probe with its period and thresholds. `verdict` is None until it has reached one."""

    def __init__(self, container: Object, kind: str, address: str) -> None:
        self._spec: Object = container.get(f"{kind}Probe", {})
        self.verdict: bool | None = None if self._spec else True
        self._failures = 0
        self._due = time.monotonic() + self._spec.get("initialDelaySeconds", 0)
        if self._spec:
            request = self._spec["httpGet"]
            port = {port["name"]: port["containerPort"] for port in container["ports"]}[request["port"]]
            self._url = f"http://{address}:{port}{request['path']}"

    def run(self) -> bool | None:
        if self._spec and time.monotonic() >= self._due:
            self._due = time.monotonic() + self._spec["periodSeconds"]
            try:
                urllib.request.urlopen(self._url, timeout=self._spec["timeoutSeconds"]).close()
                self.verdict, self._failures = True, 0
            except OSError:
                self._failures += 1
                if self._failures >= self._spec["failureThreshold"]:
                    self.verdict = False
        return self.verdict


class Pod:
    def __init__(self, api: ControlPlane, runtime: Runtime, network: Network, manifest: Object, logs: Path) -> None:
        self.manifest = manifest
        self.namespace: str = manifest["metadata"]["namespace"]
        self.name: str = manifest["metadata"]["name"]
        self._api, self._runtime, self._network = api, runtime, network
        self.sandbox = network.attach(self.namespace, self.name, manifest["spec"].get("subdomain"))
        self._container: Container | None = None
        self.address = self.sandbox.address
        self.log = logs / f"{self.namespace}-{time.strftime('%H%M%S')}-{self.name}-{self.address}.log"
        self.is_ready = False
        self.has_ignored_sigterm = False
        self.starts = 0
        self.deleted = threading.Event()
        self.log.touch()

    def run(self) -> None:
        """Returns when the pod is deleted."""
        spec = self.manifest["spec"]
        (main,) = spec["containers"]
        assert "lifecycle" not in main, "the stand-in for the kubelet runs no lifecycle hooks"
        self._report("Pending", is_ready=False)
        has_succeeded = all(self._run_container(container) for container in spec.get("initContainers", []))
        has_succeeded = has_succeeded and self._run_container(main)
        while spec["restartPolicy"] == "Always" and not self.deleted.wait(RESTART_SECONDS):
            self._run_container(main)
        self._network.detach(self.sandbox)
        self._report("Succeeded" if has_succeeded else "Failed", is_ready=False)
        self.deleted.wait()
        self._call("DELETE", "", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.manifest["metadata"]["uid"]}})

    def kill(self) -> None:
        if self._container:
            self._container.signal("KILL")

    def execute(self, *command: str, stdin: bytes = b"") -> tuple[int, str]:
        """As `kubectl exec`: the exit code and the output."""
        assert self._container, f"{self.name} has not started"
        return self._container.execute(command, stdin)

    def _run_container(self, container: Object) -> bool:
        running = self._start(container)
        if running is None:
            return False
        process, started = running.process, time.monotonic()
        self._report("Running", is_ready=False)
        startup, liveness, readiness = (Probe(container, kind, self.address) for kind in ("startup", "liveness", "readiness"))
        while process.poll() is None and not self.deleted.wait(PAUSE_SECONDS):
            has_started = startup.verdict or startup.run()
            if has_started is False or (has_started and liveness.run() is False):
                break
            if has_started and bool(readiness.run()) != self.is_ready:
                self._report("Running", is_ready=not self.is_ready)
        self._report("Running", is_ready=False)
        if process.poll() is None:
            time.sleep(max(0, started + MIN_RUN_SECONDS - time.monotonic()))
            running.signal("TERM")
        try:
            process.wait(self.manifest["spec"]["terminationGracePeriodSeconds"])
        except subprocess.TimeoutExpired:
            # The last release cannot be fixed any more.
            self.has_ignored_sigterm |= not image.is_last_release(container["image"])
            running.signal("KILL")
        return process.wait() == 0

    def _start(self, container: Object) -> Container | None:
        with self.log.open("ab", buffering=0) as log:
            while not self.deleted.is_set():
                try:
                    self._container = self._runtime.start(self.manifest, container, self.sandbox, log)
                    self.starts += 1
                    return self._container
                except NotYet as missing:
                    log.write(f"the container waits for {missing}\n".encode())
                    self.deleted.wait(RESTART_SECONDS)
        return None

    def _report(self, phase: str, *, is_ready: bool) -> None:
        self.is_ready = is_ready
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")}
        status = {"phase": phase, "podIP": self.address, "conditions": [ready]}
        self._call("PATCH", "/status", {"metadata": {"uid": self.manifest["metadata"]["uid"]}, "status": status})

    def _call(self, method: str, path: str, body: Object) -> None:
        try:
            self._api.call(method, self.namespace, f"pods/{self.name}{path}", body)
        except ApiError:
            # A pod that has ended is deleted at once, and another may have its name by now.
            current = self._api.find(self.namespace, f"pods/{self.name}")
            if current and current["metadata"]["uid"] == self.manifest["metadata"]["uid"]:
                raise
