"""Debian packages of the binaries under test, with the unit, settings and scripts of the released package."""

import shutil
import subprocess
import tempfile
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


def build(name: str, binaries: Path, directory: Path, replaces: str = "") -> Path:
    package = directory / f"{name}_1_all.deb"
    copies = [(REPOSITORY / "packaging" / source, target) for source, targets in FILES.items() for target in targets]
    copies += [(binaries / binary, f"usr/bin/{binary}") for binary in ("etcd", "etcdctl", "etcdutl")]
    control = f"Package: {name}\nVersion: 1\nArchitecture: all\nMaintainer: The retcd authors\nDescription: test package\n"
    if replaces:
        control += f"Conflicts: {replaces}\nReplaces: {replaces}\n"
    with tempfile.TemporaryDirectory() as temporary:
        tree = Path(temporary, name)
        for source, target in copies:
            (tree / target).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source, tree / target)
        for script in (tree / "DEBIAN").iterdir():
            script.chmod(0o755)
        (tree / "DEBIAN/control").write_text(control)
        (tree / "DEBIAN/conffiles").write_text("/etc/default/etcd\n")
        subprocess.run(["dpkg-deb", "-Znone", "--build", tree, package], check=True, stdout=subprocess.DEVNULL)
    return package
