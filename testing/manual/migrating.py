"""Scenarios that begin on etcd."""

import os
import re
import shutil

import control_plane
from clients import undisturbed
from deployment import configure, provide_snapshot, second_attempt
from hosts import ADDRESSES, wait_until
from lab import MEMBERS, Lab
from pages import BOOTSTRAP, CHECK, CHECKLIST, MIXED, PRODUCTION, RECOVERY, SHADOW, STATIC_PODS, VERSIONS
from transcript import assert_resembles


def deploy_etcd(lab: Lab) -> None:
    """Starts etcd with the production page's certificates and users, and without the settings that only retcd has."""
    lab.follow(PRODUCTION.under("1."))
    configure(lab, *MEMBERS)
    cluster = ",".join(f"{name}=https://{ADDRESSES[name]}:2380" for name in MEMBERS)
    for name in MEMBERS:
        lab[name].type(f"""
            sed -Ei '/^ETCD_(AUTH_FILE|BACKUP_)/d; s|^ETCD_JOIN=.*|ETCD_INITIAL_CLUSTER={cluster}|' /etc/default/etcd
            dpkg -r retcd
            dpkg -i --force-confold etcd-server_*.deb
            systemctl enable --now --no-block etcd""")
    enable_auth(lab)


def enable_auth(lab: Lab) -> None:
    wait_until("etcd accepts writes", lambda: lab.try_put(*MEMBERS))
    shutil.copy(lab["m1"].file("/etc/etcd/users.json"), lab.workstation.file("users.json"))
    lab.ask("m1", "auth apply users.json")
    lab.ask("m1", "auth enable")
    lab.check()


def count_retcd_members(lab: Lab) -> int:
    return len(re.findall(r'"Release" : "retcd', lab.ask("m1", "endpoint status --cluster -w fields")))


def try_shadow(lab: Lab) -> None:
    lab.workstation.type(f"issue_host m4 {ADDRESSES['m4']}")
    configure(lab, "m4")
    user, start = SHADOW.under("Start a shadow")
    lab.follow([user], on=["m1"])
    lab["m4"].type(f"cd /etc/etcd/pki; ({start.commands}) &")
    metrics = "curl --silent --cacert ca.crt --cert root.crt --key root.key https://10.0.0.4:2379/metrics"
    for metric in "last_match_timestamp_seconds 1", "unwatched_voters 0", "differences_total 0":
        lab.workstation.type(f"until {metrics} | grep '^retcd_shadow_{metric}'; do sleep 0.2; done")
    status = f"{lab.etcdctl('root', 'm1')} endpoint status --cluster"
    wait_until("the shadow has measured all members", lambda: lab.workstation.run(status).stderr.count("%") == 4)
    assert_resembles(SHADOW.sample("Read the verdict"), lab.workstation.run(status).stderr)
    lab.ask("m1", "member remove --peer-urls https://10.0.0.4:2380")
    lab["m4"].type("wait $!")


def refuse_lost_hold(lab: Lab) -> None:
    """Step 4 leaves etcd in place if the unit does not pass the hold to it."""
    override = "/etc/systemd/system/etcd.service.d"
    lab["m1"].type(f"""
        mkdir -p {override}
        printf '[Service]\\nUnsetEnvironment=ETCD_HOLD_CLUSTER_VERSION\\n' >{override}/unset.conf
        systemctl daemon-reload""")
    assert "is set" not in lab.follow(CHECKLIST.under("4."), on=["m1"])
    assert count_retcd_members(lab) == 0
    lab["m1"].type(f"rm {override}/unset.conf; systemctl daemon-reload")


def migration(lab: Lab) -> None:
    deploy_etcd(lab)
    with lab.undisturbed():
        lab.follow(CHECKLIST.under("1.", "2."))
        report = lab["m1"].type(f"/opt/retcd/usr/bin/{CHECK.sample('Pre-flight', 'sh')}")
        assert_resembles(CHECK.sample("Pre-flight"), report)
        shutil.copy(lab["m1"].file("snapshot.db"), lab.workstation.file("snapshot.db"))
        in_snapshot = set(lab.acknowledged)
        try_shadow(lab)

        refuse_lost_hold(lab)
    for name in MEMBERS:
        lab[name].type("truncate -s -1 /etc/default/etcd")
    for steps, retcd_members in (["4.", "5."], 3), (["Roll back"], 0), (["4.", "5.", "6."], 3):
        with lab.writing():
            output = lab.follow(CHECKLIST.under(*steps))
        assert output.count('"RollbackOpen" : true') == retcd_members, output
        assert count_retcd_members(lab) == retcd_members
        lab.check()
    wait_until("the feature level rises", lambda: "RulesLevel" in lab.ask("m1", "endpoint status -w fields"))
    assert lab.follow(MIXED.under("Mixed"), on=["m1"]).count("Release") == 3
    assert '"RollbackOpen" : true' not in lab.follow(VERSIONS.under("etcd versions"))
    lab.follow(VERSIONS.under("Return to 3.5"))
    lab.check()
    assert count_retcd_members(lab) == 0

    # "Move to a new cluster".
    lab.destroy(*MEMBERS)
    configure(lab, *MEMBERS)
    lab.follow(PRODUCTION.under("3.", "4."))
    lab.ask("m1", "snapshot save outdated.db")
    clients, lab.acknowledged = lab.clients(), in_snapshot
    lab.follow(RECOVERY.under("1."))
    with second_attempt(lab, clients):
        provide_snapshot(lab, "snapshot.db", "m1")
        lab.follow(RECOVERY.under("2.", "From a snapshot", "3.", "4."))


def static_pods(lab: Lab) -> None:
    lab.follow(PRODUCTION.under("1."))
    configure(lab, *MEMBERS)
    for name in MEMBERS:
        control_plane.start(lab[name])
    enable_auth(lab)
    for steps, retcd_members in (["1.", "2."], 3), (["Roll back"], 0), (["2.", "3."], 3):
        with lab.writing():
            output = lab.follow(STATIC_PODS.under(*steps), IMAGE="retcd")
        assert output.count('"RollbackOpen" : true') == retcd_members, output
        assert count_retcd_members(lab) == retcd_members, output
        lab.check()
    wait_until("the feature level rises", lambda: "RulesLevel" in lab.ask("m1", "endpoint status -w fields"))
    expected = control_plane.manifest("m1").replace("image: etcd", "image: retcd").replace("/health", "/livez").replace(": 24", ": 180")
    assert lab["m1"].file(control_plane.MANIFEST).read_text() == expected


def old_etcd(lab: Lab) -> None:
    """Migrates a statically bootstrapped etcd 3.4 that has v2 keys."""
    for name in MEMBERS:
        lab[name].type("dpkg -i etcd-server_*.deb; echo ETCD_ENABLE_V2=true >>/etc/default/etcd")
        shutil.copy(os.environ["ETCD_34"], lab[name].file("/usr/bin/etcd"))
    lab.follow(BOOTSTRAP.under("Static bootstrap"))
    lab["m1"].type("until etcdctl put color red; do sleep 1; done; curl --fail -X PUT 127.0.0.1:2379/v2/keys/old/a -d value=1")
    with undisturbed(lab.workstation, lab.plaintext_etcdctl()):
        lab.follow(VERSIONS.under("Keys of the v2"))
    lab.follow(VERSIONS.under("etcd 3.4"))
    lab["m1"].type("until etcdctl endpoint health --cluster; do sleep 1; done")
    assert lab.follow(MIXED.under("Mixed"), on=["m1"]).count("Release") == 3
    assert lab["m3"].type("etcdctl get color") == "color\nred\n"
    lab["m1"].type("until etcdctl downgrade validate 3.6; do sleep 1; done")
    with undisturbed(lab.workstation, lab.plaintext_etcdctl()):
        lab.follow(VERSIONS.under("Return to 3.6"))
    assert "Server version 3.6.0" in lab["m1"].run("etcdctl snapshot save snapshot.db").stdout
