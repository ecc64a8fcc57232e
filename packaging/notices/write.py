"""Writes the SBOMs of a release, in CycloneDX's JSON, and the license texts that go with them.

Runs with the Python of release.sh, which also sets VERSION and SOURCE_DATE_EPOCH.
"""

import argparse
import json
import os
import shutil
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote

from components import REPOSITORY, Component, IncompleteError, components


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    programs = commands.add_parser("programs", help="writes DIRECTORY/programs and DIRECTORY/image for one target")
    programs.add_argument("triple")
    programs.add_argument("directory", type=Path)
    chart = commands.add_parser("chart", help="writes into the chart's DIRECTORY; its only component is the image")
    chart.add_argument("digest")
    chart.add_argument("directory", type=Path)
    arguments = parser.parse_args()

    if arguments.command == "chart":
        purl = f"pkg:oci/retcd@{quote(arguments.digest)}"
        image = {"type": "container", "bom-ref": purl, "name": "retcd", "version": os.environ["VERSION"], "purl": purl}
        write_sbom(arguments.directory, {"type": "application", "name": "retcd-chart"}, [image])
        return
    found = components(arguments.triple)
    subject = {"name": "retcd", "properties": [{"name": "retcd:target", "value": arguments.triple}]}
    linked = [component for component in found if not component.is_image_only]
    write_notices(arguments.directory / "programs", subject | {"type": "application"}, linked)
    write_notices(arguments.directory / "image", subject | {"type": "container"}, found)


def write_notices(directory: Path, subject: dict[str, Any], parts: list[Component]) -> None:
    for component in parts:
        texts = directory / text_directory(component)
        texts.mkdir(parents=True)
        for name, text in component.texts.items():
            (texts / name).write_bytes(text)
    write_sbom(directory, subject, [describe(component) for component in parts])


def text_directory(component: Component) -> str:
    return f"licenses/{component.name.replace('/', '-')}-{component.version}"


def describe(component: Component) -> dict[str, Any]:
    purl = f"pkg:{component.ecosystem}/{quote(component.name)}@{quote(component.version)}"
    return {
        "type": "library",
        "bom-ref": purl,
        "name": component.name,
        "version": component.version,
        "purl": purl,
        "licenses": [{"expression": component.license}],
        "properties": [{"name": "retcd:license-texts", "value": text_directory(component)}],
    }


def write_sbom(directory: Path, subject: dict[str, Any], parts: list[dict[str, Any]]) -> None:
    """Writes the SBOM and retcd's own license. There is no serial number, so that a release is reproducible."""
    created = datetime.fromtimestamp(int(os.environ["SOURCE_DATE_EPOCH"]), UTC)
    subject = subject | {"bom-ref": subject["name"], "version": os.environ["VERSION"], "licenses": [{"expression": "Apache-2.0"}]}
    sbom = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "version": 1,
        "metadata": {"timestamp": created.strftime("%Y-%m-%dT%H:%M:%SZ"), "component": subject},
        "components": parts,
        "dependencies": [{"ref": subject["bom-ref"], "dependsOn": [part["bom-ref"] for part in parts]}],
    }
    (directory / "sbom.cdx.json").write_text(json.dumps(sbom, indent=2) + "\n")
    shutil.copyfile(REPOSITORY / "LICENSE", directory / "LICENSE")


if __name__ == "__main__":
    try:
        main()
    except IncompleteError as error:
        sys.exit(f"licenses: {error}")
