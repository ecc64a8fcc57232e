"""The third-party components of a release with their license texts: crates, the console's libraries, and third-party.toml."""

import importlib.metadata
import re
import subprocess
import sysconfig
import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from crates import Crate, linked_crates

REPOSITORY = Path(__file__).resolve().parents[2]
TABLE = Path(__file__).with_name("third-party.toml")
LICENSE_FILE = re.compile(r"(un)?licen[cs]e|copying", re.IGNORECASE)
# These accompany a license, but are none.
NOTICE_FILE = re.compile(r"notice|copyright", re.IGNORECASE)


class IncompleteError(Exception):
    """A license, its text or a version is missing."""


@dataclass(frozen=True)
class Component:
    name: str
    version: str
    # The type in its package URL.
    ecosystem: str
    # An SPDX expression.
    license: str
    # By file name.
    texts: dict[str, bytes]
    is_image_only: bool = False


@dataclass(frozen=True)
class Root:
    """A directory in which paths of third-party.toml begin."""

    directory: Path
    version: str = ""


def components(triple: str) -> list[Component]:
    table = tomllib.loads(TABLE.read_text(encoding="utf-8"))
    crates = linked_crates(triple)
    roots = toolchain_roots() | {f"crate:{crate.name}": Root(crate.directory, crate.version) for crate in crates}
    described = {entry.get("inside") for entry in table["component"]}
    for crate in crates:
        if crate.compiles_c and crate.name not in described:
            raise IncompleteError(f"the crate {crate.name} compiles C: describe that code in {TABLE.name}")
    found = [from_crate(crate, table["crate-texts"].get(crate.name), roots) for crate in crates]
    found += [from_entry(entry, roots) for entry in table["component"]]
    found += console_libraries()
    for component in found:
        if not component.texts or not all(text.strip() for text in component.texts.values()):
            raise IncompleteError(f"{component.name} {component.version} has an empty license text")
    return sorted(found, key=lambda component: (component.ecosystem, component.name, component.version))


def toolchain_roots() -> dict[str, Root]:
    def rustc(option: str) -> str:
        return subprocess.run(["rustc", option], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()

    python = Path(sysconfig.get_path("purelib"))
    return {
        "rust": Root(Path(rustc("--print=sysroot"), "share/doc/rust"), rustc("--version").split()[1]),
        "zig": Root(python / "ziglang", importlib.metadata.version("ziglang")),
        "python": Root(python),
        "repository": Root(REPOSITORY),
    }


def from_crate(crate: Crate, supplement: dict[str, Any] | None, roots: dict[str, Root]) -> Component:
    if not crate.license:
        raise IncompleteError(f"the crate {crate.name} {crate.version} declares no license")
    files = sorted(path for path in crate.directory.rglob("*") if path.is_file() and path.suffix != ".rs")
    paths = [path.relative_to(crate.directory) for path in files]
    # A license further down is that of bundled code, not of the crate.
    has_license = any(LICENSE_FILE.match(path.parts[0]) for path in paths)
    if not has_license and not supplement:
        raise IncompleteError(f"the crate {crate.name} {crate.version} has no license text: name one in {TABLE.name}")
    texts = {} if has_license or not supplement else read_texts(supplement, roots)
    for path in paths:
        # third-party.toml selects the texts of C code, of which not all is compiled.
        names = path.parts[:1] if crate.compiles_c else path.parts
        if any(LICENSE_FILE.match(name) or NOTICE_FILE.match(name) for name in names):
            texts["-".join(path.parts)] = (crate.directory / path).read_bytes()
    # Old crates separate alternatives with a slash.
    return Component(crate.name, crate.version, "cargo", re.sub(r"\s*/\s*", " OR ", crate.license), texts)


def from_entry(entry: dict[str, Any], roots: dict[str, Root]) -> Component:
    texts = read_texts(entry, roots)
    if "version" in entry:
        path, pattern = entry["version"]
        match = re.search(pattern, locate(path, roots).read_text(encoding="utf-8"))
        if not match:
            raise IncompleteError(f"{path} does not have the version of {entry['name']}: correct {TABLE.name}")
        version = ".".join(filter(None, match.groups()))
    else:
        version = roots[entry["texts"][0].split("/")[0]].version
    return Component(entry["name"], version, entry.get("ecosystem", "generic"), entry["license"], texts, entry.get("image-only", False))


def read_texts(entry: dict[str, Any], roots: dict[str, Root]) -> dict[str, bytes]:
    texts: dict[str, bytes] = {}
    for path in (locate(path, roots) for path in entry["texts"]):
        text = path.read_bytes()
        if "copyright" in entry:
            text = text.replace(b"<year> <copyright holders>", entry["copyright"].encode())
        texts[f"{path.parent.name}-{path.name}" if path.name in texts else path.name] = text
    return texts


def locate(path: str, roots: dict[str, Root]) -> Path:
    root, pattern = path.split("/", 1)
    matches = list(roots[root].directory.glob(pattern)) if root in roots else []
    if len(matches) != 1:
        raise IncompleteError(f"{TABLE.name} names {path}, which matches {len(matches)} files instead of one")
    return matches[0]


def console_libraries() -> list[Component]:
    """Returns what the bundler reports as part of crates/transport/console/dist."""
    report = REPOSITORY / "crates/transport/console/dist/licenses.md"
    libraries = []
    for section in re.split(r"^## (?=\S+ - \d)", report.read_text(encoding="utf-8"), flags=re.MULTILINE)[1:]:
        heading, _, text = section.partition("\n")
        match = re.fullmatch(r"(\S+) - (\S+) \((.+)\)", heading)
        if not match:
            raise IncompleteError(f"the console's library {heading} declares no license")
        libraries.append(Component(match[1], match[2], "npm", match[3], {"LICENSE": text.strip().encode() + b"\n"}))
    if not libraries:
        raise IncompleteError(f"{report} lists no library")
    return libraries
