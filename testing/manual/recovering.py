"""Scenarios of disaster recovery."""

import re
import shutil
from datetime import UTC, datetime

from clients import LOCK
from deployment import configure, deploy, provide_snapshot, revision, save_outdated_snapshot, second_attempt, wait_for_backup
from hosts import wait_until
from lab import MEMBERS, Lab
from pages import ENCRYPTION, RECOVERY, VARIANTS


def recovery(lab: Lab) -> None:
    deploy(lab)
    restore_keys(lab)
    release_lock(lab)

    with lab.writing():
        lab.destroy("m3")
        configure(lab, "m3")
        lab.follow(RECOVERY.under("Replace a member"))
    lab.check()

    save_outdated_snapshot(lab)
    clients = lab.clients()
    lab.destroy("m2", "m3")
    configure(lab, "m2", "m3")
    lab.follow(RECOVERY.under("1."))
    with second_attempt(lab, clients):
        lab.follow(RECOVERY.under("2.", "From surviving", "3.", "4."))

    clients, cluster = lab.clients(), lab.ask_json("m1", "get any")["header"]["cluster_id"]
    wait_for_backup(lab)
    lab.destroy(*MEMBERS)
    configure(lab, *MEMBERS)
    lab.follow(RECOVERY.under("1.", "Check the backup"))
    with second_attempt(lab, clients):
        lab.follow(RECOVERY.under("2."))
        [restore] = RECOVERY.under("From the continuous")
        choices = lab["m1"].type(f"! {{ {restore.commands} }}").splitlines()
        [command] = (line for line in choices if line.endswith(f"--cluster {cluster:x}"))
        lab["m1"].type(command)
        lab.follow(RECOVERY.under("3.", "4."))
    lab.ask("m1", "doctor")


def restore_keys(lab: Lab) -> None:
    lab.ask("m1", "del app/greeting")
    deletion = revision(lab)
    with lab.undisturbed():
        lab.follow(RECOVERY.under("A deleted or overwritten key"), REVISION=str(deletion))
    assert lab.ask("m2", "get app/greeting") == "app/greeting\nhello\n"

    for recipe in "A deleted prefix", "Point-in-time":
        # The deleted state has a lock and a registration, which must not return beside the new ones.
        former = lab.clients()
        former.kill()
        wait_for_backup(lab)
        time = datetime.now(UTC).isoformat()
        assert LOCK in lab.ask("m1", "del --prefix app/ --prev-kv")
        [deletion_text] = re.findall(r"^(\d+) .* deleted \d+ keys", lab.ask("m1", "kv log app/"), re.MULTILINE)[:1]
        typed = {"REVISIONS app/": f"{deletion_text} app/ --yes", "TIME": time, "import app.jsonl": "import app.jsonl --yes"}
        if recipe == "Point-in-time":
            lab.ask("m1", f"compact {revision(lab)}")
            wait_for_backup(lab)
        with lab.undisturbed():
            lab.follow(RECOVERY.under(recipe), (), **typed)
        assert lab.acknowledged | {"app/greeting"} <= set(lab.ask("m2", "get --prefix app/").split())


def release_lock(lab: Lab) -> None:
    """A client that hangs holds a lock, and its lease outlasts the test."""
    lease = lab.ask("m1", "lease grant 3600").split()[1]
    lab.ask("m1", f"put locks/report/{lease.lstrip('0')} '' --lease {lease}")
    lab["m1"].type("etcdctl lock locks/report -- true & waiter=$!")
    find, revoke = RECOVERY.under("A stuck lock")
    with lab.undisturbed():
        wait_until("the lock has a waiter", lambda: "waits" in lab.follow([find]))
        [holder] = (line for line in lab.follow([find]).splitlines() if line.startswith("holds"))
        lab.follow([revoke], LEASE=holder.split()[-1])
        lab["m1"].type("wait $waiter")


def rebuild_without_join(lab: Lab, snapshot: str, token: str) -> None:
    provide_snapshot(lab, snapshot, *MEMBERS)
    lab.follow(VARIANTS.under("Rebuild without"), TOKEN=token)
    for name in MEMBERS:
        lab[name].type("until etcdctl endpoint health --cluster; do sleep 1; done")


def recovery_variants(lab: Lab) -> None:
    deploy(lab)
    save_outdated_snapshot(lab)
    clients = lab.clients()
    lab.ask("m1", "snapshot save snapshot.db")
    for name in MEMBERS:
        lab[name].type("sed -i 's/^ETCD_JOIN/#&/' /etc/default/etcd")
    lab.follow(RECOVERY.under("1."))
    with second_attempt(lab, clients, lambda lab: rebuild_without_join(lab, "outdated.db", "first")):
        rebuild_without_join(lab, "snapshot.db", "second --bump-revision 2000000000 --mark-compacted")
    for name in MEMBERS:
        lab[name].type("sed -i 's/^#ETCD_JOIN/ETCD_JOIN/' /etc/default/etcd")

    merge_wal, separate_wal = VARIANTS.under("Separate WAL")
    for name in MEMBERS:
        lab[name].type("install -d -o etcd /var/lib/etcd/wal; echo ETCD_WAL_DIR=/var/lib/etcd/wal >>/etc/default/etcd")
    with lab.undisturbed():
        lab.follow([separate_wal])

    pack, plain = VARIANTS.under("Several survivors")
    for recover in plain, *VARIANTS.under("Encrypted"):
        if recover is not plain:
            lab.follow(ENCRYPTION.under("Encryption at rest"))
            shutil.copy(lab["m2"].file("/etc/etcd/data.key"), lab["m1"].file("m2.key"))
        clients = lab.clients()
        lab["m1"].type("systemctl stop etcd; rm -rf m2-data")
        wait_until("there is a write that m1 lacks", lambda: lab.try_put("m2"))
        lab["m2"].type("systemctl kill --signal KILL etcd")
        lab.follow([merge_wal, *RECOVERY.under("1.")])
        with second_attempt(lab, clients):
            lab.follow([*RECOVERY.under("2."), pack])
            shutil.copy(lab["m2"].file("m2-data.tar"), lab["m1"].file("m2-data.tar"))
            lab.follow([recover, *RECOVERY.under("3.", "4."), separate_wal])
