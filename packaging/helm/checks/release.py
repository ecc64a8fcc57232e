"""A release of the chart in a namespace of its own, and what an operator does to it."""

import base64
import json
import subprocess
import time
from pathlib import Path

from control_plane import ControlPlane, Object
from node import Node
from pod import Pod
from waiting import PATIENCE_SECONDS, until

CHART = Path(__file__).parent.parent / "retcd"
NAME = "etcd"


def last_release_chart(work: Path) -> Path:
    """Extracts the chart of the last release into `work`."""
    repository = CHART.parents[2]
    commit = (repository / "packaging/last-release").read_text().strip()
    path = CHART.relative_to(repository)
    archive = subprocess.run(["git", "archive", commit, path], cwd=repository, stdout=subprocess.PIPE, check=True).stdout
    subprocess.run(["tar", "x"], cwd=work, input=archive, check=True)
    return work / path


class Release:
    def __init__(self, api: ControlPlane, node: Node, namespace: str, work: Path) -> None:
        self.api, self.node, self.namespace, self.work = api, node, namespace, work
        self.values: Object = {"fullnameOverride": NAME, "minReadySeconds": 1}
        self.chart = CHART
        self._begun = time.monotonic()
        work.mkdir()
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        api.call("POST", "", "namespaces", {"metadata": {"name": namespace, "labels": labels}})
        until("the controllers run", lambda: api.find(namespace, "serviceaccounts/default"))

    def passed(self, what: str) -> None:
        print(f"{time.monotonic() - self._begun:4.0f} s  {self.namespace}: {what}\n", end="", flush=True)

    def helm(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = ["helm", f"--kubeconfig={self.api.kubeconfig}", f"--namespace={self.namespace}", *arguments]
        return subprocess.run([*command, f"--timeout={PATIENCE_SECONDS}s"], capture_output=True, text=True)

    def must(self, *arguments: str) -> None:
        result = self.helm(*arguments)
        assert result.returncode == 0, f"helm {' '.join(arguments)}: {result.stderr}"

    def apply(self, **changes: object) -> None:
        """Installs or upgrades, and waits until the cluster has its size."""
        self.values |= changes
        self.must(*self._upgrade(self.values), "--wait")
        self.settle()

    def attempt(self, *flags: str, **changes: object) -> subprocess.CompletedProcess[str]:
        """Installs or upgrades with values that are not kept."""
        return self.helm(*self._upgrade(self.values | changes), *flags)

    def refuses(self, message: str, **changes: object) -> None:
        result = self.attempt(**changes)
        assert result.returncode != 0 and message in result.stderr, f"{changes} is not refused with {message!r}: {result.stderr}"

    def _upgrade(self, values: Object) -> list[str]:
        (self.work / "values.json").write_text(json.dumps(values))
        return ["upgrade", "--install", NAME, str(self.chart), f"--values={self.work}/values.json"]

    def uninstall(self) -> None:
        self.must("uninstall", NAME, "--wait")
        until("all pods are gone", lambda: not self.api.items(self.namespace, "pods"))

    def settle(self) -> None:
        """Waits until all pods are current and ready. Then they, and only they, must be the voters of one cluster."""
        names = [f"{NAME}-{ordinal}" for ordinal in range(self.values.get("replicaCount", 3))]

        def is_settled() -> bool:
            found = self.api.call("GET", self.namespace, f"statefulsets/{NAME}")
            status, pods = found["status"], self.members()
            is_current = status["observedGeneration"] == found["metadata"]["generation"] and status.get("updatedReplicas") == len(names)
            return is_current and sorted(pods) == names and all(pod.is_ready for pod in pods.values())

        until(f"{len(names)} pods are ready", is_settled)
        clusters = set()
        for pod in self.members().values():
            answer = json.loads(self.etcdctl(pod, "member", "list", "--write-out=json"))
            clusters.add(answer["header"]["cluster_id"])
            voters = sorted(member.get("name", "") for member in answer["members"] if not member.get("isLearner"))
            assert voters == names and len(answer["members"]) == len(names), f"{pod.name} has the members {answer['members']}"
        assert len(clusters) == 1, f"the pods are in {len(clusters)} clusters"

    def members(self) -> dict[str, Pod]:
        return {name: pod for name, pod in self.node.pods(self.namespace).items() if name.removeprefix(f"{NAME}-").isdigit()}

    def pod(self, ordinal: int) -> Pod:
        return until(f"pod {ordinal} exists", lambda: self.members().get(f"{NAME}-{ordinal}"))

    def etcdctl(self, pod: Pod, *arguments: str) -> str:
        """As root, in the pod."""
        password = self.secret(NAME).get("etcd-root-password")
        login = [f"--user=root:{password.decode()}"] if password else []
        code, output = pod.execute("etcdctl", "--dial-timeout=60s", "--command-timeout=60s", *login, *arguments)
        assert code == 0, f"etcdctl {' '.join(arguments)} in {pod.name}: {output}"
        # Attempts that were repeated are logged.
        return "\n".join(line for line in output.splitlines() if not line.startswith('{"level"'))

    def stop(self, *ordinals: int, loses_volume: bool = False) -> None:
        """Kills the pods, and keeps their successors from starting until `resume`."""
        pods = [self.pod(ordinal) for ordinal in ordinals]
        for pod in pods:
            self.node.held.add((self.namespace, pod.name))
            pod.kill()
            self.api.call("DELETE", self.namespace, f"pods/{pod.name}")
        until("the pods are gone", lambda: not any(pod.name in self.members() for pod in pods))
        if loses_volume:
            self.delete_claims(*ordinals)

    def resume(self, *ordinals: int) -> None:
        self.node.held -= {(self.namespace, f"{NAME}-{ordinal}") for ordinal in ordinals}

    def delete_claims(self, *ordinals: int) -> None:
        uids = {self.api.call("DELETE", self.namespace, f"persistentvolumeclaims/data-{NAME}-{it}")["metadata"]["uid"] for it in ordinals}
        claims = "persistentvolumeclaims"
        until("the claims are gone", lambda: uids.isdisjoint(it["metadata"]["uid"] for it in self.api.items(self.namespace, claims)))

    def names(self, kind: str) -> list[str]:
        return sorted(item["metadata"]["name"] for item in self.api.items(self.namespace, kind))

    def secret(self, name: str) -> dict[str, bytes]:
        found = self.api.find(self.namespace, f"secrets/{name}") or {}
        return {key: base64.b64decode(value) for key, value in found.get("data", {}).items()}

    def add_secret(self, name: str, data: dict[str, str]) -> None:
        self.api.call("POST", self.namespace, "secrets", {"metadata": {"name": name}, "stringData": data})

    def add_claim(self, name: str) -> Path:
        spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        claim = self.api.call("POST", self.namespace, "persistentvolumeclaims", {"metadata": {"name": name}, "spec": spec})
        return self.node.runtime.claim_directory(claim)
