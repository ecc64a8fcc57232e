"""A stand-in for one node: scheduler, kubelet, volume provisioner and the Services' records."""

import ipaddress
import random
import threading
from pathlib import Path

from container import Runtime
from control_plane import ApiError, ControlPlane, Object
from name_server import NameServer, Records
from network import DOMAIN, Network
from pod import Pod
from waiting import PAUSE_SECONDS


class Node:
    def __init__(self, api: ControlPlane, work: Path) -> None:
        self.runtime = Runtime(api, work)
        self._network = Network(work / "network")
        self._name_server = NameServer()
        # For the clients of all scenarios.
        self.client_sandbox = self._network.attach("default", "client")
        # Includes the deleted pods.
        self.history: list[Pod] = []
        # Pods that are not scheduled, by namespace and name.
        self.held: set[tuple[str, str]] = set()
        self._api, self._logs = api, work / "logs"
        self._pods: dict[str, Pod] = {}
        self._logs.mkdir()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        self._thread.join()

    def pods(self, namespace: str) -> dict[str, Pod]:
        return {pod.name: pod for pod in list(self._pods.values()) if pod.namespace == namespace}

    def _run(self) -> None:
        while not self._stopped.wait(PAUSE_SECONDS):
            manifests = {manifest["metadata"]["uid"]: manifest for manifest in self._api.items("", "pods")}
            for uid in self._pods.keys() - manifests.keys():
                self._pods.pop(uid).deleted.set()
            for uid, manifest in manifests.items():
                if not manifest["spec"].get("nodeName"):
                    self._schedule(manifest)
                elif uid not in self._pods:
                    self._start(manifest)
                elif "deletionTimestamp" in manifest["metadata"]:
                    self._pods[uid].deleted.set()
            self._publish_services()

    def _schedule(self, manifest: Object) -> None:
        namespace, name = manifest["metadata"]["namespace"], manifest["metadata"]["name"]
        if (namespace, name) in self.held:
            return
        try:
            for volume in manifest["spec"].get("volumes", []):
                if "persistentVolumeClaim" in volume:
                    path = f"persistentvolumeclaims/{volume['persistentVolumeClaim']['claimName']}"
                    if "deletionTimestamp" in self._api.call("GET", namespace, path)["metadata"]:
                        return
                    self._api.call("PATCH", namespace, f"{path}/status", {"status": {"phase": "Bound"}})
            self._api.call("POST", namespace, f"pods/{name}/binding", {"metadata": {"name": name}, "target": {"name": "walk"}})
        except ApiError as error:
            if error.status not in (404, 409):
                raise

    def _start(self, manifest: Object) -> None:
        pod = self._pods[manifest["metadata"]["uid"]] = Pod(self._api, self.runtime, self._network, manifest, self._logs)
        self.history.append(pod)
        threading.Thread(target=pod.run, daemon=True).start()

    def _publish_services(self) -> None:
        """As in CoreDNS, an endpoint has an A and a PTR record for each of its Services."""
        records: Records = {}
        proxied: Records = {}
        for service in (it for it in self._api.items("", "services") if "selector" in it["spec"]):
            namespace, name = service["metadata"]["namespace"], service["metadata"]["name"]
            domain, pods = f"{name}.{namespace}.svc.{DOMAIN}", self._endpoints(service)
            for pod in pods:
                host = pod.name if pod.manifest["spec"].get("subdomain") == name else pod.address.replace(".", "-")
                records[f"{host}.{domain}"] = [pod.address]
                records.setdefault(ipaddress.ip_address(pod.address).reverse_pointer, []).append(f"{host}.{domain}")
            if pods and service["spec"]["clusterIP"] == "None":
                records[domain] = [pod.address for pod in pods]
            elif pods:
                # In place of the proxy, which does not depend on DNS and so has no delay.
                proxied[domain] = [random.choice(pods).address]
        self._name_server.update(delayed=records, immediate=proxied)

    def _endpoints(self, service: Object) -> list[Pod]:
        spec, pods = service["spec"], self.pods(service["metadata"]["namespace"]).values()
        selected = [pod for pod in pods if spec["selector"].items() <= pod.manifest["metadata"]["labels"].items()]
        return [pod for pod in selected if pod.is_ready or spec.get("publishNotReadyAddresses")]
