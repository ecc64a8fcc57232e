"""The crates that are linked into the programs, according to Cargo."""

import json
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

PROGRAMS = "retcd-etcd"
C_BUILDERS = {"cc", "cmake"}


@dataclass(frozen=True)
class Crate:
    name: str
    version: str
    license: str | None
    directory: Path
    compiles_c: bool


def linked_crates(triple: str) -> list[Crate]:
    """Returns the crates of others in the programs for a target, without those that only tests, macros and build scripts use."""
    metadata = json.loads(cargo("metadata", "--format-version=1", f"--filter-platform={triple}"))
    linked = reachable(dependencies(triple))
    nodes = {node["id"]: node for node in metadata["resolve"]["nodes"]}
    return [
        Crate(
            package["name"],
            package["version"],
            package["license"],
            Path(package["manifest_path"]).parent,
            compiles_c=any(dependency["name"] in C_BUILDERS for dependency in nodes[package["id"]]["deps"]),
        )
        for package in metadata["packages"]
        if (package["name"], package["version"]) in linked and package["id"] not in metadata["workspace_members"]
    ]


def dependencies(triple: str) -> dict[tuple[str, str], set[tuple[str, str]]]:
    """Returns the direct dependencies of each crate, by name and version.

    `cargo metadata` cannot tell them: it adds the features that tests need. The whole workspace is selected, as in release.sh's build.
    """
    tree = cargo("tree", "--workspace", f"--target={triple}", "--edges=normal,no-proc-macro", "--prefix=depth", "--color=never")
    graph: dict[tuple[str, str], set[tuple[str, str]]] = {}
    path: list[tuple[str, str]] = []
    for depth, name, version in re.findall(r"^(\d+)(\S+) v(\S+)", tree, re.MULTILINE):
        del path[int(depth) :]
        if path:
            graph[path[-1]].add((name, version))
        path.append((name, version))
        graph.setdefault((name, version), set())
    return graph


def reachable(graph: dict[tuple[str, str], set[tuple[str, str]]]) -> set[tuple[str, str]]:
    (root,) = (crate for crate in graph if crate[0] == PROGRAMS)
    found, pending = {root}, [root]
    while pending:
        new = graph[pending.pop()] - found
        found |= new
        pending += new
    return found


def cargo(*arguments: str) -> str:
    return subprocess.run(["cargo", *arguments, "--locked"], check=True, stdout=subprocess.PIPE, encoding="utf-8").stdout
