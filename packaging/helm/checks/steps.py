"""Steps of the walk that check more than that the cluster settles."""

import re
import subprocess
import threading
import urllib.request
from pathlib import Path

from control_plane import ApiError
from pod import Pod
from release import CHART, NAME, Release
from waiting import PAUSE_SECONDS, until


def scale(release: Release, size: int) -> None:
    before = {name: (pod, pod.starts) for name, pod in release.members().items()}
    release.apply(replicaCount=size)
    for name, pod in release.members().items():
        assert before.get(name, (pod, pod.starts)) == (pod, pod.starts), f"scaling has restarted {name}"
    claims = [name for name in release.names("persistentvolumeclaims") if name.startswith("data-")]
    assert len(claims) == size, f"the claims are {claims}"
    release.passed(f"scaled from {len(before)} to {size}, without a restart")


def upgrade(release: Release, **changes: object) -> None:
    before = release.members()
    ready, done = [len(before)], threading.Event()

    def count() -> None:
        while not done.wait(PAUSE_SECONDS / 4):
            ready.append(sum(pod.is_ready for pod in release.members().values()))

    threading.Thread(target=count, daemon=True).start()
    try:
        release.apply(**changes)
    finally:
        done.set()
    assert not set(before.values()) & set(release.members().values()), "a pod was not replaced"
    assert min(ready) == len(before) - 1, f"only {min(ready)} pods were ready"


def lose_volume(release: Release, ordinal: int) -> None:
    release.stop(ordinal, loses_volume=True)
    release.resume(ordinal)
    release.settle()
    release.passed(f"pod {ordinal} is back after the loss of its volume")


def founds_nothing(release: Release, others_waiting: int) -> None:
    """Pod 0 has no data. It must say that it waits, also when this many other pods have answered that they have none either."""
    pod = release.pod(0)

    def waits() -> bool:
        log = pod.log.read_text()
        assert not pod.is_ready and "this host bootstraps a cluster" not in log, "pod 0 has founded an empty cluster"
        return any("waiting for a member of the cluster" in line and line.count(": waits, ") > others_waiting for line in log.splitlines())

    until("pod 0 waits for its cluster", waits)


def may_evict(release: Release, ordinal: int) -> bool:
    name = f"{NAME}-{ordinal}"
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}, "deleteOptions": {"dryRun": ["All"]}}
    try:
        release.api.call("POST", release.namespace, f"pods/{name}/eviction", eviction)
    except ApiError as error:
        if error.status == 429:
            return False
        raise
    return True


def peer_port_accepts(pod: Pod, certificate: Path, key: Path) -> bool:
    """Connects from the pod's own address, which the member checks against the certificate."""
    client = ["openssl", "s_client", "-quiet", "-connect", f"{pod.address}:2380", "-cert", str(certificate), "-key", str(key)]
    request = b"GET /members HTTP/1.1\r\nHost: peer\r\nConnection: close\r\n\r\n"
    result = subprocess.run([*pod.sandbox.nsenter, *client], input=request, capture_output=True, timeout=30)
    return result.stdout.startswith(b"HTTP/1.1 200 ")


def metrics(pod: Pod) -> str:
    with urllib.request.urlopen(f"http://{pod.address}:9090/metrics", timeout=10) as response:
        return str(response.read().decode())


def alerts_have_metrics(release: Release) -> None:
    served = metrics(release.pod(0))
    # Only members with TLS have an expiry.
    optional = {"up", "retcd_certificate_expiry_timestamp_seconds"}
    for name in set(re.findall(r"(\w+)\{MEMBERS\}", (CHART / "alerts.yaml").read_text())) - optional:
        assert f"\n{name}" in served, f"an alert uses {name}, which members do not serve"


def await_backup(release: Release) -> None:
    lines = {"retcd_backup_is_writing 1", "retcd_backup_lag_seconds 0", "retcd_backup_has_problem 0"}
    until("the backup has everything", lambda: any(lines <= set(metrics(pod).splitlines()) for pod in release.members().values()))
