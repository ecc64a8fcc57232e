"""Scenarios that set up clusters of each layout, and operate them."""

import os
import re
import subprocess
import tempfile
from pathlib import Path

from clients import undisturbed
from deployment import configure, copy_archives, delete_old_data, deploy
from hosts import ADDRESSES, TIMEOUT_SECONDS, wait_until
from lab import MEMBERS, Lab
from pages import (
    AUTH,
    BACKUP,
    DATA_CENTERS,
    DISK_SPACE,
    DOCTOR,
    ENCRYPTION,
    GROW,
    LIMITS,
    LOST_CREDENTIALS,
    MEMBERSHIP,
    MONITORING,
    PRODUCTION,
    REPOSITORY,
    STANDBY,
    UPGRADE,
)
from transcript import assert_resembles


def production(lab: Lab) -> None:
    deploy(lab)
    curl = "cd pki; curl --fail --cacert ca.crt"
    assert lab.workstation.succeeds(f"{curl} http://10.0.0.1:2381/readyz")
    assert not lab.workstation.succeeds(f"{curl} https://10.0.0.1:2379/version"), "clients need no certificate"
    peer_port = "cd /etc/etcd/pki; curl --fail --cacert ca.crt https://10.0.0.1:2380/members"
    assert lab["m2"].succeeds(f"{peer_port} --cert member.crt --key member.key")
    assert not lab["m2"].succeeds(f"{peer_port} --cert root.crt --key root.key"), "the peer port accepts a client's certificate"
    with lab.writing():
        lab.follow(UPGRADE.under("Upgrade"))
        lab.follow(ENCRYPTION.under("Encryption at rest"))
        wait_until("the files are encrypted", lambda: lab["m1"].run("grep -rq value-of- /var/lib/etcd").returncode == 1)
        lab.follow(ENCRYPTION.under("Enable, rotate"))
        assert lab["m1"].type("wc -l </etc/etcd/data.key") == "2\n"
        lab.follow(DISK_SPACE.under("Database full"))
        assert "builds/" in lab.follow(LIMITS.under("Quotas"), on=["m1"])
    monitor(lab)
    lab.check()
    stand_by(lab)


def stand_by(lab: Lab) -> None:
    issue, start = STANDBY.under("Set up")
    lab.follow([issue])
    configure(lab, "m4")
    with lab.undisturbed():
        lab.follow([start])
    lab.check(observers=["m4"])
    lab.destroy(*MEMBERS)
    lab.follow(STANDBY.under("Failover"))
    lab.check(["m4"])
    configure(lab, "m2", "m3")
    with lab.undisturbed(["m4"]):
        lab.follow(STANDBY.under("Grow back"))
    lab.check(["m2", "m3", "m4"])
    delete_old_data(lab, "m4", ["m2", "m3", "m4"])


def monitor(lab: Lab) -> None:
    """Prometheus accepts the configuration, and its targets have every metric that the rules use."""
    config, rules = MONITORING.sample("Monitoring", "yaml"), (REPOSITORY / "docs/alerts.yml").read_text()
    lab.workstation.file("prometheus.yml").write_text(config)
    lab.workstation.file("alerts.yml").write_text(rules)
    subprocess.run([os.environ["PROMTOOL"], "check", "config", lab.workstation.file("prometheus.yml")], check=True)
    alerts = r"\bEtcd[A-Z]\w+"
    assert set(re.findall(alerts, rules)) == set(re.findall(alerts, (REPOSITORY / MONITORING.path).read_text()))
    scrape = "curl --silent " + " ".join(f"http://{target}/metrics" for target in re.findall(r"[\d.]+:\d+", config))
    # A healthy member has no condition.
    for metric in set(re.findall(r"r?etcd_\w+", rules)) - {"retcd_member_condition"}:
        lab.workstation.type(f"until {scrape} | grep '^{metric}[ {{]'; do sleep 0.2; done")
    lab.follow(MONITORING.under("Logging"), on=["m1"])


def arbiter(lab: Lab) -> None:
    lab.follow(PRODUCTION.under("1."))
    configure(lab, *MEMBERS)
    lab.follow(DATA_CENTERS.under("Arbiters"))
    for name in MEMBERS:
        lab[name].type("ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS/,10.0.0.3:2379/}")
    lab.follow(PRODUCTION.under("3.", "4.", "5."), (), **{",10.0.0.3:2379": ""})
    lab.check(["m1", "m2"], arbiters=["m3"])
    assert "m3 (arbiter)" in lab.ask("m1", "doctor")
    lab.destroy("m1")
    wait_until("the other data center accepts writes", lambda: lab.try_put("m2"))
    assert lab.acknowledged <= set(lab.ask("m2", "get --prefix app/data/").split())


def grow(lab: Lab) -> None:
    for name in MEMBERS:
        lab[name].type("dpkg -i retcd_*.deb")
    assert lab["m1"].succeeds("systemctl enable --now etcd; etcdctl put color red")
    with undisturbed(lab["m1"], "etcdctl"):
        lab.follow(GROW.under("Grow"))
    assert lab["m3"].run("etcdctl get color").stdout == "color\nred\n"
    assert lab["m3"].run("etcdctl member list").stdout.count(", false\n") == 3

    lab.follow(AUTH.under("Authentication and"), on=["m1"])
    with undisturbed(lab.workstation, f"{lab.plaintext_etcdctl()} --user alice:pass"):
        lab.follow(LOST_CREDENTIALS.under("Lost password"), PASSWORD="changed")
    for name in MEMBERS:
        assert lab[name].succeeds("etcdctl --user root:changed user list")
        assert not lab[name].succeeds("etcdctl --user root:secret user list")


def membership(lab: Lab) -> None:
    deploy(lab)
    with lab.undisturbed():
        lab["m3"].type("systemctl stop etcd")
        [doctor] = DOCTOR.under("etcdctl doctor")
        wait_until("m3 is missed", lambda: "member-down" in lab["m1"].type(f"! {doctor.commands} true"))
        assert_resembles(DOCTOR.sample("etcdctl doctor"), lab["m1"].type(f"! {doctor.commands} true"))

        lab["m3"].change_address("10.0.0.4")
        issue, *update = MEMBERSHIP.under("Change a host")
        lab.workstation.type(f"{issue.commands.strip()} m3.example.com; echo 10.0.0.4 m3.example.com >>/etc/hosts")
        copy_archives(lab, "m3")
        lab.follow(update)
        lab["m1"].type("until etcdctl endpoint health --cluster; do sleep 1; done")
    by_name = lab.etcdctl("app", "m3").replace(ADDRESSES["m3"], "m3.example.com")
    assert lab.workstation.succeeds(f"{by_name} put app/moved yes")


def object_store(lab: Lab) -> None:
    """MinIO stands for S3, and enforces the page's policy."""
    deploy(lab)
    host, url = lab.workstation, f"{ADDRESSES['workstation']}:9000"
    with tempfile.TemporaryDirectory() as home:
        variables = os.environ | {"HOME": home, "MINIO_UPDATE": "off", "MC_HOST_store": f"http://minioadmin:minioadmin@{url}"}
        Path(home, "policy.json").write_text(BACKUP.sample("Back up to S3", "json"))
        store = subprocess.Popen(host.in_network("minio", "server", "--quiet", "--address", url, f"{home}/data"), env=variables)
        try:
            for command in (
                "ready store",
                "mb store/etcd-backups",
                "admin user add store YOUR_KEY YOUR_SECRET",
                "admin policy create store backup policy.json",
                "admin policy attach store backup --user YOUR_KEY",
            ):
                subprocess.run(host.in_network("mc", *command.split()), cwd=home, env=variables, check=True, timeout=TIMEOUT_SECONDS)
            with lab.undisturbed():
                output = lab.follow(BACKUP.under("Back up to S3"), AWS_REGION=f"AWS_ENDPOINT_URL=http://{url}\nAWS_REGION")
            assert "all can be read" in output, output
            lab.ask("m1", "doctor")
        finally:
            store.kill()
            store.wait()
