"""`helm template`, and lookups in what it prints."""

import subprocess
from pathlib import Path

import yaml
from control_plane import Object
from release import CHART

VALUES = Path(__file__).parent / "values"
REPOSITORY = CHART.parents[2]


def helm(*arguments: str, chart: Path = CHART, chooses_tls: bool = True) -> subprocess.CompletedProcess[str]:
    """`chooses_tls` turns on TLS for clients, which has no default. The arguments override that."""
    choice = [f"--values={VALUES}/defaults.yaml"] if chooses_tls and chart == CHART else []
    command = ["helm", "template", "my", str(chart), "--kube-version=1.34.0", *choice, *arguments]
    return subprocess.run(command, capture_output=True, text=True)


def render(*arguments: str, chart: Path = CHART, chooses_tls: bool = True) -> list[Object]:
    result = helm(*arguments, chart=chart, chooses_tls=chooses_tls)
    assert result.returncode == 0, result.stderr
    return [found for found in yaml.safe_load_all(result.stdout) if found]


def one(objects: list[Object], kind: str, suffix: str = "") -> Object:
    (found,) = (it for it in objects if it["kind"] == kind and it["metadata"]["name"].endswith(suffix))
    return found


def member_pod(objects: list[Object]) -> Object:
    return dict(one(objects, "StatefulSet")["spec"]["template"])


def settings(objects: list[Object]) -> list[tuple[str, str | None]]:
    return [(variable["name"], variable.get("value")) for variable in member_pod(objects)["spec"]["containers"][0]["env"]]


def hook_events(found: Object) -> set[str]:
    return set(filter(None, found["metadata"].get("annotations", {}).get("helm.sh/hook", "").split(",")))


def workloads(objects: list[Object]) -> list[tuple[Object, Object]]:
    """The objects that run a pod, each with that pod."""
    return [(it, it["spec"].get("template", it)) for it in objects if it["kind"] in ("StatefulSet", "Job", "Pod")]
