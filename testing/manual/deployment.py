"""Steps on the production cluster that several scenarios share."""

import json
import re
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from clients import LOCK, Clients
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


def revision(lab: Lab, member: str = "m1") -> int:
    return int(lab.ask_json(member, "get any")["header"]["revision"])


def wait_for_backup(lab: Lab, member: str = "m1") -> None:
    newest = revision(lab, member)
    [block] = BACKUP.under("Verify")
    command = block.commands.splitlines()[0].replace("-w table", "-w json 2>/dev/null || echo []")
    wait_until("the backup has all writes", lambda: any(it["to"]["revision"] >= newest for it in json.loads(lab[member].type(command))))


def save_outdated_snapshot(lab: Lab) -> None:
    """The wrong source of a first attempt. It lacks the write of the next `check`."""
    lab.ask("m1", "snapshot save outdated.db")
    lab.check()


def provide_snapshot(lab: Lab, snapshot: str, *names: str) -> None:
    for name in names:
        shutil.copy(lab.workstation.file(snapshot), lab[name].file("snapshot.db"))


def rebuild_from_outdated_snapshot(lab: Lab) -> None:
    provide_snapshot(lab, "outdated.db", "m1")
    lab.follow(RECOVERY.under("2.", "From a snapshot", "3.", "4."))


@contextmanager
def second_attempt(lab: Lab, original: Clients, first_attempt: Callable[[Lab], None] = rebuild_from_outdated_snapshot) -> Iterator[None]:
    """After step 1, rebuilds from the wrong source and starts over. The enclosed steps rebuild from the right one."""
    first_attempt(lab)
    assert not lab.acknowledged <= set(lab.ask("m2", "get --prefix app/data/ --keys-only").split())
    original.check_interrupted()
    clients, seen = lab.clients(), revision(lab)
    wait_for_backup(lab)
    lab.follow(RECOVERY.under("Start over"))
    yield
    lab.check()
    assert revision(lab) > seen + 100_000
    clients.check_interrupted()
    # The original lock is restored with its lease, and expires.
    wait_until("the lock is free", lambda: not lab.ask("m1", f"get --prefix {LOCK}/"))
    with lab.undisturbed():
        delete_old_data(lab, "m1")


def delete_old_data(lab: Lab, member: str, names: Sequence[str] = MEMBERS) -> None:
    wait_for_backup(lab, member)
    find, delete, directories = RECOVERY.under("5.")
    former = re.findall(r"(?m)^former cluster .* delete /mnt/backup/etcd/(\S+)/$", lab.follow([find], on=[member]))
    assert former, "verify names no former cluster"
    for cluster in former:
        lab.follow([delete], on=[member], FORMER=cluster)
    lab.follow([directories], on=names)
    nightly = lab.follow(BACKUP.under("Verify"), on=[member])
    assert "former" not in nightly and "warn" not in nightly, nightly
