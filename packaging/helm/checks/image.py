"""The root file systems of the images: the three programs, laid out as by packaging/image.sh."""

import os
import re
import shutil
import subprocess
from pathlib import Path

# This tag has the programs of the last release. All others have the programs under test.
LAST_RELEASE_TAG = "last-release"
LAST_RELEASE = Path(os.environ.get("LAST_RELEASE", ""))


def is_last_release(image: str) -> bool:
    return image.endswith(f":{LAST_RELEASE_TAG}")


def build(programs: Path, root: Path) -> Path:
    (root / "usr/local/bin").mkdir(parents=True)
    for directory in (root / "tmp", root / "var/lib/etcd"):
        directory.mkdir(parents=True)
        directory.chmod(0o1777)
    for name in ("etcd", "etcdctl", "etcdutl"):
        shutil.copy(programs / name, root / "usr/local/bin")
        # Released programs are static; those of `cargo build` are not.
        libraries = subprocess.run(["ldd", programs / name], capture_output=True, text=True).stdout
        for library in re.findall(r"(/\S+) \(", libraries):
            copy = root / library.lstrip("/")
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(library, copy)
    return root
