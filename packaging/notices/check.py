"""Checks the SBOM and the license texts of an unpacked artifact.

usage: check.py chart|programs|image DIRECTORY [PROGRAM...]
"""

import json
import re
import sys
from pathlib import Path

from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator

# Samples of each kind of component, with words of their license texts.
LINKED = {
    "raft": "Apache License",
    "heed": "Permission is hereby granted",
    "aws-lc": "AWS-LC",
    "lmdb": "OpenLDAP Public License",
    "libzstd": "Zstandard",
    "libmimalloc": "Microsoft",
    "musl": "Rich Felker",
    "rust-std": "Rust Standard Library",
    "preact": "Permission is hereby granted",
}
IMAGE_ONLY = {"certifi": "Mozilla Public License Version 2.0"}
# Of tests, build scripts, macros and other systems.
NOT_LINKED = {"proptest", "cc", "protobuf-build", "serde_derive", "windows-sys"}
# Panic messages name the source files of crates.
CRATE_SOURCE = re.compile(rb"/registry/src/[\w.-]+/([\w-]+-\d+\.\d+\.\d+[\w.+-]*)/")


def main(kind: str, directory: Path, programs: list[Path]) -> None:
    def require(holds: object, problem: str) -> None:
        if not holds:
            sys.exit(f"{directory}: {problem}")

    sbom = (directory / "sbom.cdx.json").read_text()
    error = JsonStrictValidator(SchemaVersion.V1_6).validate_str(sbom)
    require(error is None, f"the SBOM is not valid: {error}")
    require("Apache License" in (directory / "LICENSE").read_text(), "retcd's license is missing")
    if kind == "chart":
        return

    components = json.loads(sbom)["components"]
    texts = {}
    for component in components:
        files = (directory / component["properties"][0]["value"]).glob("*")
        texts[component["name"]] = b"".join(file.read_bytes() for file in files)
        require(texts[component["name"]].strip(), f"{component['name']} has no license text")
    expected = LINKED | IMAGE_ONLY if kind == "image" else LINKED
    for name, words in expected.items():
        require(words.encode() in texts.get(name, b""), f"{name} or its license is missing")
    surplus = ((NOT_LINKED | IMAGE_ONLY.keys()) - expected.keys()) & texts.keys()
    require(not surplus, f"the SBOM lists {sorted(surplus)}, which it does not contain")

    listed = {f"{component['name']}-{component['version']}" for component in components}
    for program in programs:
        missing = {crate.decode() for crate in CRATE_SOURCE.findall(program.read_bytes())} - listed
        require(not missing, f"{program.name} links {sorted(missing)}, which the SBOM does not list")


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main(sys.argv[1], Path(sys.argv[2]), [Path(name) for name in sys.argv[3:]])
