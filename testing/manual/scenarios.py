"""Follows the manual as an operator would. The commands come from the pages; only steps in prose and the failures are written here."""

import os
import sys
import tempfile
import time
from pathlib import Path

import learning
import migrating
import operating
import packages
import recovering
import securing
from lab import Lab
from network import Network
from pages import PAGES

SCENARIOS = [
    *(learning.readme, learning.guide),
    *(operating.production, operating.arbiter, operating.grow, operating.membership, operating.object_store),
    securing.credentials,
    *(recovering.recovery, recovering.recovery_variants),
    *(migrating.migration, migrating.static_pods, migrating.old_etcd),
]


def main(names: list[str]) -> None:
    scenarios = {scenario.__name__: scenario for scenario in SCENARIOS}
    if not set(names) <= set(scenarios):
        sys.exit(f"the scenarios are {', '.join(scenarios)}")
    network = Network()
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        retcd = packages.build("retcd", learning.PROGRAMS, directory, replaces="etcd-server")
        etcd = packages.build("etcd-server", Path(os.environ["MIGRATE_FROM"]), directory)
        for name in names or scenarios:
            print(name, flush=True)
            start, lab = time.monotonic(), Lab(directory, [retcd, etcd], network)
            try:
                scenarios[name](lab)
            except AssertionError:
                for host in lab.hosts.values():
                    print(f"== log of {host.name}\n{host.run('journalctl -u etcd -u kubelet -o cat -n 30').stdout}", flush=True)
                raise
            finally:
                lab.destroy(*lab.hosts)
            print(f"{name} passed in {time.monotonic() - start:.0f} s", flush=True)
    unused = [
        f"{page.path}: {block.heading}"
        for page in PAGES
        for block in page.blocks
        if block.language in ("sh", "console") and not block.is_used
    ]
    assert names or not unused, f"no scenario runs the commands of {unused}"


if __name__ == "__main__":
    main(sys.argv[1:])
