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
        _copy_libraries(programs / name, root)
    return root


def _copy_libraries(program: Path, root: Path) -> None:
    """Released programs are static, but those of `cargo build` need a loader and libraries."""
    listing = subprocess.run(["ldd", program], capture_output=True, text=True).stdout
    files = {name or path: Path(path) for name, path in re.findall(r"(?:(\S+) => )?(/\S+) \(", listing)}
    for name, source in files.items():
        # The image has no ld.so.cache, so libraries go into libc's directory, which the loader
        # searches by default. The loader's own name is an absolute path, so it stays at that path.
        copy = root / (files["libc.so.6"].parent / name).relative_to("/")
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, copy)
