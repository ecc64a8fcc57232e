"""Steps on the production cluster that several scenarios share."""

import shutil

from hosts import wait_until
from lab import MEMBERS, Lab
from pages import BACKUP, PRODUCTION, RECOVERY


def copy_archives(lab: Lab, *names: str) -> None:
    for name in names:
        shutil.copy(lab.workstation.file(f"pki/{name}.tar"), lab[name].file(f"{name}.tar"))


def configure(lab: Lab, *names: str) -> None:
    copy_archives(lab, *names)
    lab.follow(PRODUCTION.under("2."), on=names)


def deploy(lab: Lab) -> None:
    lab.follow(PRODUCTION.under("1."))
    configure(lab, *MEMBERS)
    lab.follow(PRODUCTION.under("3.", "4.", "5."))
    lab.check()


def revision(lab: Lab) -> int:
    return int(lab.ask_json("m1", "get any")["header"]["revision"])


def wait_for_backup(lab: Lab) -> None:
    newest = revision(lab)
    wait_until("the backup has all writes", lambda: f" {newest} │" in lab.follow(BACKUP.under("Verify"), on=["m1"]))


def rebuild(lab: Lab, source: str, old_revision: int) -> None:
    lab.follow(RECOVERY.under("1.", "2.", source, "3.", "4."))
    lab.check()
    # The revision follows the clock, and the last restore was more than a second ago.
    assert revision(lab) > max(old_revision + 100_000, 10**12)
