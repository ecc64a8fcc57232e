"""Debian packages of the binaries under test, with the unit, settings and scripts of the released package."""

import shutil
import subprocess
from pathlib import Path

from pages import REPOSITORY

FILES = {
    "systemd/etcd.service": ["usr/lib/systemd/system/etcd.service", "usr/share/retcd/etcd.service"],
    "systemd/etcd-backup.service": ["usr/lib/systemd/system/etcd-backup.service"],
    "systemd/etcd-backup.timer": ["usr/lib/systemd/system/etcd-backup.timer"],
    "etcd.default": ["etc/default/etcd"],
    "preinstall.sh": ["DEBIAN/preinst"],
    "postinstall.sh": ["DEBIAN/postinst"],
    "preremove.sh": ["DEBIAN/prerm"],
    "postremove.sh": ["DEBIAN/postrm"],
}


def build(name: str, binaries: Path, tree: Path, replaces: str = "") -> None:
    """Creates the package's files in `tree`, where they serve as an image, and the package beside it."""
    copies = [(REPOSITORY / "packaging" / source, target) for source, targets in FILES.items() for target in targets]
    copies += [(binaries / binary, f"usr/bin/{binary}") for binary in ("etcd", "etcdctl", "etcdutl")]
    control = f"Package: {name}\nVersion: 1\nArchitecture: all\nMaintainer: The retcd authors\nDescription: test package\n"
    if replaces:
        control += f"Conflicts: {replaces}\nReplaces: {replaces}\n"
    for source, target in copies:
        (tree / target).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, tree / target)
    # Symbols are almost half of a debug build, which each host unpacks.
    subprocess.run(["strip", *(tree / "usr/bin").iterdir()], check=True)
    for script in (tree / "DEBIAN").iterdir():
        script.chmod(0o755)
    (tree / "DEBIAN/control").write_text(control)
    (tree / "DEBIAN/conffiles").write_text("/etc/default/etcd\n")
    subprocess.run(["dpkg-deb", "-Znone", "--build", tree, tree.with_name(f"{name}_1_all.deb")], check=True, stdout=subprocess.DEVNULL)
