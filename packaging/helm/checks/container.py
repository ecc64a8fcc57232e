"""The container runtime: makes an OCI bundle of a container with its variables and volumes."""

import base64
import os
import re
import shutil
import tempfile
from pathlib import Path
from typing import IO

import image
import runc
from control_plane import PROGRAMS, ControlPlane, Object
from network import Sandbox


class NotYet(Exception):
    """Something that the container needs does not exist. A kubelet would try again."""


class Runtime:
    def __init__(self, api: ControlPlane, work: Path) -> None:
        self._api, self._work = api, work
        for directory in ("bundles", "volumes"):
            (work / directory).mkdir(parents=True)
        self._current = image.build(PROGRAMS, work / "images/current")
        self._last_release = image.build(image.LAST_RELEASE, work / "images/last-release")

    def start(self, pod: Object, container: Object, sandbox: Sandbox, output: IO[bytes]) -> runc.Container:
        if not container["image"].startswith("retcd:"):
            raise NotYet(f"the image {container['image']}")
        variables = self._variables(pod, container)
        command = [expand(word, variables) for word in container["command"] + container.get("args", [])]
        volumes = {volume["name"]: volume for volume in pod["spec"].get("volumes", [])}
        binds = [runc.bind(file, f"/etc/{file.name}", is_read_only=True) for file in sandbox.etc.iterdir()]
        for mount in container.get("volumeMounts", []):
            source = self._volume(pod, volumes[mount["name"]])
            binds.append(runc.bind(source, mount["mountPath"], is_read_only=mount.get("readOnly", False)))

        bundle = Path(tempfile.mkdtemp(dir=self._work / "bundles"))
        root = self._last_release if image.is_last_release(container["image"]) else self._current
        shutil.copytree(root, bundle / "rootfs", copy_function=os.link)
        return runc.Container(bundle, runc.configuration(pod, container, command, variables, sandbox.namespace, binds), output)

    def claim_directory(self, claim: Object) -> Path:
        """A claim that is made again has another one."""
        return self._writable(claim["metadata"]["uid"])

    def _writable(self, name: str) -> Path:
        directory = self._work / "volumes" / name
        (directory / "lost+found").mkdir(parents=True, exist_ok=True)
        directory.chmod(0o777)
        return directory

    def _variables(self, pod: Object, container: Object) -> dict[str, str]:
        variables: dict[str, str] = {}
        for source in container.get("envFrom", []):
            kind, reference = ("secrets", source["secretRef"]) if "secretRef" in source else ("configmaps", source["configMapRef"])
            variables |= {key: value.decode() for key, value in self._data(pod, kind, reference).items()}
        for variable in container.get("env", []):
            name, source = variable["name"], variable.get("valueFrom")
            if source is None:
                variables[name] = expand(variable.get("value", ""), variables)
            elif "fieldRef" in source:
                section, field = source["fieldRef"]["fieldPath"].split(".")
                variables[name] = pod[section][field]
            else:
                reference = source["secretKeyRef"]
                found = self._data(pod, "secrets", reference | {"items": [{"key": reference["key"], "path": name}]})
                variables |= {key: value.decode() for key, value in found.items()}
        return variables

    def _volume(self, pod: Object, volume: Object) -> Path:
        if "emptyDir" in volume:
            return self._writable(f"{pod['metadata']['uid']}-{volume['name']}")
        if "persistentVolumeClaim" in volume:
            name = volume["persistentVolumeClaim"]["claimName"]
            return self.claim_directory(self._api.call("GET", pod["metadata"]["namespace"], f"persistentvolumeclaims/{name}"))
        directory = Path(tempfile.mkdtemp(dir=self._work / "volumes"))
        directory.chmod(0o755)
        for source in volume["projected"]["sources"] if "projected" in volume else [volume]:
            kind, reference = ("secrets", source["secret"]) if "secret" in source else ("configmaps", source["configMap"])
            for path, content in self._data(pod, kind, reference).items():
                (directory / path).write_bytes(content)
        return directory

    def _data(self, pod: Object, kind: str, reference: Object) -> dict[str, bytes]:
        """The keys of a Secret or ConfigMap, or those of `items` under their paths."""
        name = reference.get("name") or reference["secretName"]
        found = self._api.find(pod["metadata"]["namespace"], f"{kind}/{name}")
        data = {key: base64.b64decode(text) if kind == "secrets" else text.encode() for key, text in (found or {}).get("data", {}).items()}
        items = reference.get("items") or [{"key": key, "path": key} for key in data]
        if not reference.get("optional") and (found is None or any(item["key"] not in data for item in items)):
            raise NotYet(f"{kind}/{name}, or one of its keys")
        return {item["path"]: data[item["key"]] for item in items if item["key"] in data}


def expand(text: str, variables: dict[str, str]) -> str:
    """As Kubernetes does it: an unknown $(NAME) stays."""
    return re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), text)
