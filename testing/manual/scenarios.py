"""Follows the manual as an operator would. The commands come from the pages; only steps in prose and the failures are written here."""

import contextlib
import ctypes
import io
import multiprocessing
import os
import sys
import tempfile
import time
import traceback
from functools import partial
from pathlib import Path

import learning
import migrating
import operating
import packages
import recovering
import securing
import units
from lab import Lab
from network import Network
from pages import PAGES, Block

# The longest come first.
SCENARIOS = {
    scenario.__name__: scenario
    for scenario in (
        *(migrating.migration, recovering.recovery_variants, recovering.recovery, operating.production, migrating.static_pods),
        *(securing.credentials, learning.guide, operating.object_store, operating.membership, units.units, operating.arbiter),
        *(migrating.old_etcd, operating.grow, learning.readme),
    )
}
# Scenarios mostly wait for elections and timeouts, so two cores can run this many.
JOBS = 4
CLONE_NEWNET = 0x40000000
BLOCKS: list[tuple[str, Block]] = [(f"{page.path}: {block.heading}", block) for page in PAGES for block in page.blocks]


def main(names: list[str]) -> None:
    if not set(names) <= set(SCENARIOS):
        sys.exit(f"the scenarios are {', '.join(SCENARIOS)}")
    used: set[int] = set()
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        packages.build("retcd", learning.PROGRAMS, directory / "packages/retcd", replaces="etcd-server")
        packages.build("etcd-server", Path(os.environ["MIGRATE_FROM"]), directory / "packages/etcd")
        with multiprocessing.get_context("spawn").Pool(JOBS, maxtasksperchild=1) as pool:
            results = list(pool.imap(partial(run, directory), names or SCENARIOS))
    for result in results:
        if result is None:
            sys.exit("a scenario has failed")
        used |= result
    unused = [place for number, (place, block) in enumerate(BLOCKS) if block.language in ("sh", "console") and number not in used]
    assert names or not unused, f"no scenario runs the commands of {unused}"


def run(directory: Path, name: str) -> set[int] | None:
    """Runs a scenario in a new network namespace. Returns the numbers of the blocks that it has used, or None if it fails."""
    assert ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0
    output, start, used = io.StringIO(), time.monotonic(), None
    with contextlib.redirect_stdout(output):
        lab = Lab(directory, directory / "packages", Network())
        try:
            SCENARIOS[name](lab)
            used = {number for number, (_, block) in enumerate(BLOCKS) if block.is_used}
        except Exception as error:
            # The cause comes first, since long logs are often truncated.
            print(f"{name} failed: {error}\n{traceback.format_exc()}")
            for host in lab.hosts.values():
                print(f"== log of {host.name}\n{host.run('journalctl -u etcd -u kubelet -o cat -n 30').stdout}")
        finally:
            lab.destroy(*lab.hosts)
    print(f"{name}\n{output.getvalue()}{name} {'FAILED' if used is None else 'passed'} in {time.monotonic() - start:.0f} s", flush=True)
    return used


if __name__ == "__main__":
    main(sys.argv[1:])
