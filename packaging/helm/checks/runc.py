"""A container under runc: the program is process 1, without capabilities, in its own cgroup."""

import json
import os
import re
import subprocess
from pathlib import Path
from typing import IO

from control_plane import Object
from waiting import PATIENCE_SECONDS, until

# check.sh removes the cgroups with this prefix, which a walk that fails leaves behind.
CGROUP_PREFIX = os.environ.get("CGROUP_PREFIX", "")
# As the kubelet's podPidsLimit. Threads count.
MAX_PIDS = 256
CPU_PERIOD_MICROSECONDS = 100_000
UNITS = {"": 1, "m": 1e-3, "k": 1e3, "M": 1e6, "G": 1e9, "Ki": 2**10, "Mi": 2**20, "Gi": 2**30}


class Container:
    def __init__(self, bundle: Path, config: Object, output: IO[bytes]) -> None:
        """Returns when the program has started. runc deletes the container when it exits."""
        self._name = f"{CGROUP_PREFIX}-{bundle.name}"
        self._runc = ["runc", f"--root={bundle}/state"]
        (bundle / "config.json").write_text(json.dumps(config))
        pid_file = bundle / "pid"
        command = [*self._runc, "run", "--no-new-keyring", f"--pid-file={pid_file}", f"--bundle={bundle}", self._name]
        self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        until("runc starts the container", lambda: pid_file.exists() or self.process.poll() is not None)
        assert pid_file.exists(), f"runc cannot start {bundle}; see {output.name}"

    def signal(self, name: str) -> None:
        """Does nothing if the program has exited."""
        subprocess.run([*self._runc, "kill", self._name, name], capture_output=True)

    def execute(self, command: tuple[str, ...], stdin: bytes) -> tuple[int, str]:
        arguments = [*self._runc, "exec", self._name, *command]
        result = subprocess.run(arguments, input=stdin, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=PATIENCE_SECONDS)
        return result.returncode, result.stdout.decode()


def configuration(
    pod: Object, container: Object, command: list[str], variables: dict[str, str], network: str, binds: list[Object]
) -> Object:
    """The OCI configuration. Without a cgroupsPath, runc names the cgroup after the container."""
    security = pod["spec"]["securityContext"] | container.get("securityContext", {})
    hostname = pod["spec"].get("hostname", pod["metadata"]["name"])
    environment = {"PATH": "/usr/local/bin", "HOSTNAME": hostname} | variables
    groups = [security["fsGroup"]] if "fsGroup" in security else []
    return {
        "ociVersion": "1.0.2",
        "hostname": hostname,
        "root": {"path": "rootfs", "readonly": security.get("readOnlyRootFilesystem", False)},
        "process": {
            "args": command,
            "env": [f"{name}={value}" for name, value in environment.items()],
            "cwd": "/var/lib/etcd",
            "user": {"uid": security["runAsUser"], "gid": security["runAsGroup"], "additionalGids": groups},
            "capabilities": {},
            "noNewPrivileges": not security.get("allowPrivilegeEscalation", True),
        },
        "mounts": [
            {"destination": "/proc", "type": "proc"},
            {"destination": "/dev", "type": "tmpfs", "options": ["mode=755"]},
            {"destination": "/sys", "type": "sysfs", "options": ["ro"]},
            {"destination": "/sys/fs/cgroup", "type": "cgroup", "options": ["ro"]},
            *binds,
        ],
        "linux": {
            "namespaces": [{"type": "network", "path": network}, *({"type": kind} for kind in ("cgroup", "ipc", "mount", "pid", "uts"))],
            "resources": resources(container.get("resources", {}).get("limits", {})),
        },
    }


def bind(source: Path, destination: str, *, is_read_only: bool) -> Object:
    return {"destination": destination, "type": "bind", "source": str(source), "options": ["bind", "ro" if is_read_only else "rw"]}


def resources(limits: dict[str, str]) -> Object:
    """runc translates them for cgroup v1 or v2."""
    result: Object = {"pids": {"limit": MAX_PIDS}}
    if "memory" in limits:
        result["memory"] = {"limit": round(quantity(limits["memory"]))}
    if "cpu" in limits:
        result["cpu"] = {"quota": round(quantity(limits["cpu"]) * CPU_PERIOD_MICROSECONDS), "period": CPU_PERIOD_MICROSECONDS}
    return result


def quantity(text: str) -> float:
    _, number, unit = re.split(r"([\d.]+)", text)
    return float(number) * UNITS[unit]
