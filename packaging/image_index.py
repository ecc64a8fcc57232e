"""Combines images of image.sh into one multi-architecture image, as an OCI layout, and prints the digest of its index.

usage: image_index.py DIRECTORY IMAGE.tar...
"""

import gzip
import hashlib
import json
import sys
import tarfile
from pathlib import Path
from typing import Any

OCI = "application/vnd.oci.image"


def main(layout: Path, images: list[Path]) -> None:
    (layout / "blobs/sha256").mkdir(parents=True)
    manifests, docker_images = [], []
    for image in images:
        with tarfile.open(image) as archive:
            (listed,) = json.loads(read(archive, "manifest.json"))
            config_bytes = read(archive, listed["Config"])
            compressed = (gzip.compress(read(archive, name), compresslevel=6, mtime=0) for name in listed["Layers"])
            layers = [add_blob(layout, "layer.v1.tar+gzip", layer) for layer in compressed]
        config = add_blob(layout, "config.v1+json", config_bytes)
        settings = json.loads(config_bytes)
        manifest = add_document(layout, "manifest.v1+json", {"config": config, "layers": layers})
        manifests.append(manifest | {"platform": {"architecture": settings["architecture"], "os": settings["os"]}})
        version = settings["config"]["Labels"]["org.opencontainers.image.version"]
        (installer_tag,) = (name.removeprefix("retcd:") for name in listed["RepoTags"] if "-retcd." in name)
        docker_images.append(
            {
                "Config": blob_path(config),
                "RepoTags": [f"retcd:{version}-{settings['architecture']}"],
                "Layers": [blob_path(layer) for layer in layers],
            }
        )

    index = add_document(layout, "index.v1+json", {"manifests": manifests})
    index["annotations"] = {
        "io.containerd.image.name": f"docker.io/library/retcd:{version}",
        "org.opencontainers.image.ref.name": version,
        # For push.sh.
        "retcd.installer-tag": installer_tag,
    }
    (layout / "oci-layout").write_text(json.dumps({"imageLayoutVersion": "1.0.0"}))
    # podman and crane want a single entry.
    (layout / "index.json").write_text(json.dumps({"schemaVersion": 2, "mediaType": f"{OCI}.index.v1+json", "manifests": [index]}))
    # Docker's classic image store reads only this file, and needs a tag for each architecture.
    (layout / "manifest.json").write_text(json.dumps(docker_images))
    print(index["digest"])


def read(archive: tarfile.TarFile, name: str) -> bytes:
    file = archive.extractfile(name)
    assert file, f"{name} is a regular file"
    return file.read()


def add_document(layout: Path, kind: str, fields: dict[str, Any]) -> dict[str, Any]:
    return add_blob(layout, kind, json.dumps({"schemaVersion": 2, "mediaType": f"{OCI}.{kind}"} | fields).encode())


def add_blob(layout: Path, kind: str, content: bytes) -> dict[str, Any]:
    """Stores the content and returns its descriptor."""
    descriptor = {"mediaType": f"{OCI}.{kind}", "digest": f"sha256:{hashlib.sha256(content).hexdigest()}", "size": len(content)}
    (layout / blob_path(descriptor)).write_bytes(content)
    return descriptor


def blob_path(descriptor: dict[str, Any]) -> str:
    return f"blobs/{descriptor['digest'].replace(':', '/')}"


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main(Path(sys.argv[1]), [Path(name) for name in sys.argv[2:]])
