"""Follows the manual as an operator would. The commands come from the pages; only steps in prose and the failures are written here."""

import os
import re
import shlex
import shutil
import sys
import tempfile
import time
from pathlib import Path

import control_plane
import packages
from hosts import ADDRESSES, wait_until
from lab import MEMBERS, Lab
from network import Network
from pages import REPOSITORY, Page

PROGRAMS = Path(os.environ["PROGRAMS"])
PAGES = [
    README := Page("README.md"),
    FIRST_STEPS := Page("docs/start/first-steps.md"),
    PRODUCTION := Page("docs/deploy/production.md"),
    STANDBY := Page("docs/deploy/standby.md"),
    CHECKLIST := Page("docs/migrate/checklist.md"),
    STATIC_PODS := Page("docs/migrate/static-pods.md"),
    SHADOW := Page("docs/migrate/shadow.md"),
    BACKUP := Page("docs/operate/backup.md"),
    RECOVERY := Page("docs/operate/recovery.md"),
    UPGRADE := Page("docs/operate/upgrade.md"),
    TLS := Page("docs/secure/tls.md"),
    ENCRYPTION := Page("docs/secure/encryption.md"),
]
FAKE_CARGO = """
mkdir -p checkout/target && cd checkout && ln -s /opt/tools/usr/bin target/release
cargo() { [ "${*:1:4} ${6:---}" = "run --release --locked --bin --" ] && "target/release/$5" "${@:7}"; }
"""


def readme(lab: Lab) -> None:
    host = lab.workstation
    if PROGRAMS == REPOSITORY / "target/release":
        variables = [shlex.quote(f"{name}={value}") for name, value in os.environ.items() if name.startswith(("PATH", "CARGO", "RUST"))]
        host.type(f"export {' '.join(variables)}; cd {shlex.quote(str(REPOSITORY))}; rm -rf default.etcd")
    else:
        print(f"  skipped: the release build; `cargo run` starts the binaries in {PROGRAMS}")
        host.type(FAKE_CARGO)
    server, client, tests = README.under("Run")
    host.type(f"({server.commands}) &")
    wait_until("the console is served", lambda: host.succeeds("curl --fail http://localhost:2379/console/"))
    assert host.type(client.commands).endswith("greeting\nhello\n")
    assert tests.commands.strip() in (REPOSITORY / ".ci/run").read_text(), "CI does not run the README's test command"
    history, lease, transaction = (host.type(block.commands) for block in FIRST_STEPS.under("First steps"))
    assert "version 2" in history and "blue" in history, history
    assert lease.endswith("revoked\n"), lease
    assert transaction.startswith("SUCCESS"), transaction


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
    assert revision(lab) > old_revision + 999_000_000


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
    renew_certificates(lab)
    lab.check()
    stand_by(lab)


def renew_certificates(lab: Lab) -> None:
    served = "cd pki; openssl s_client -connect 10.0.0.1:2379 -cert app.crt -key app.key </dev/null | openssl x509 -noout -serial"
    before = lab.workstation.run(served).stdout
    issue, install = TLS.under("Renewal")
    lab.follow([issue])
    copy_archives(lab, *MEMBERS)
    lab.follow([install])
    assert lab.workstation.run(served).stdout not in ("", before)


def stand_by(lab: Lab) -> None:
    issue, start = STANDBY.under("Set up")
    lab.follow([issue])
    configure(lab, "m4")
    lab.follow([start])
    lab.check(observers=["m4"])
    lab.destroy(*MEMBERS)
    lab.follow(STANDBY.under("Failover"))
    lab.check(["m4"])
    configure(lab, "m2", "m3")
    lab.follow(STANDBY.under("Grow back"))
    lab.check(["m2", "m3", "m4"])


def recovery(lab: Lab) -> None:
    deploy(lab)
    lab.ask("m1", "del app/greeting")
    lab.follow(RECOVERY.under("Deleted"), REVISION=str(revision(lab)))
    assert lab.ask("m2", "del app/greeting --prev-kv") == "1\napp/greeting\nhello\n"
    lab.ask("m1", "del --prefix app/data/")
    lab.ask("m1", f"compact {revision(lab)}")
    wait_for_backup(lab)
    start, copy_key, copy_prefix, stop = RECOVERY.under("Point-in-time")
    lab.follow([start, copy_key])
    assert lab.ask("m2", "get app/greeting") == "app/greeting\nhello\n"
    lab["m1"].type(f"( ({copy_prefix.commands}) & )")
    wait_until("the prefix is back", lambda: lab.acknowledged <= set(lab.ask("m2", "get --prefix app/data/").split()))
    lab["m1"].type("pkill --exact etcdctl")
    lab.follow([stop])

    with lab.writing():
        lab.destroy("m3")
        configure(lab, "m3")
        lab.follow(RECOVERY.under("Replace a member"))
    lab.check()

    for lost, source in (["m2", "m3"], "From surviving"), (["m1", "m2", "m3"], "From the continuous"):
        wait_for_backup(lab)
        before = revision(lab)
        lab.destroy(*lost)
        configure(lab, *lost)
        rebuild(lab, source, before)
    lab.ask("m1", "doctor")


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
    lab.ask("m1", "member remove --peer-urls https://10.0.0.4:2380")
    lab["m4"].type("wait $!")


def migration(lab: Lab) -> None:
    deploy_etcd(lab)
    lab.follow(CHECKLIST.under("1.", "2."))
    shutil.copy(lab["m1"].file("snapshot.db"), lab.workstation.file("snapshot.db"))
    in_snapshot, snapshot_revision = set(lab.acknowledged), revision(lab)
    try_shadow(lab)

    for steps, retcd_members in (["4.", "5."], 3), (["Roll back"], 0), (["4.", "5.", "6."], 3):
        with lab.writing():
            output = lab.follow(CHECKLIST.under(*steps))
        assert output.count('"RollbackOpen" : true') == retcd_members, output
        assert count_retcd_members(lab) == retcd_members
        lab.check()
    wait_until("the feature level rises", lambda: "RulesLevel" in lab.ask("m1", "endpoint status -w fields"))

    # "Move to a new cluster".
    lab.destroy(*MEMBERS)
    configure(lab, *MEMBERS)
    lab.follow(PRODUCTION.under("3.", "4."))
    shutil.copy(lab.workstation.file("snapshot.db"), lab["m1"].file("snapshot.db"))
    lab.acknowledged = in_snapshot
    rebuild(lab, "From a snapshot", snapshot_revision)


def static_pods(lab: Lab) -> None:
    lab.follow(PRODUCTION.under("1."))
    configure(lab, *MEMBERS)
    for name in MEMBERS:
        control_plane.start(lab[name])
    enable_auth(lab)
    for steps, retcd_members in (["1.", "2."], 3), (["Roll back"], 0), (["2.", "3."], 3):
        with lab.writing():
            lab.follow(STATIC_PODS.under(*steps), IMAGE="retcd")
        assert count_retcd_members(lab) == retcd_members
        lab.check()
    wait_until("the feature level rises", lambda: "RulesLevel" in lab.ask("m1", "endpoint status -w fields"))
    expected = control_plane.manifest("m1").replace("image: etcd", "image: retcd").replace("/health", "/livez").replace(": 24", ": 180")
    assert lab["m1"].file(control_plane.MANIFEST).read_text() == expected


def main(names: list[str]) -> None:
    scenarios = {scenario.__name__: scenario for scenario in (readme, production, recovery, migration, static_pods)}
    if not set(names) <= set(scenarios):
        sys.exit(f"the scenarios are {', '.join(scenarios)}")
    network = Network()
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        retcd = packages.build("retcd", PROGRAMS, directory, replaces="etcd-server")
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
    unused = [f"{page.path}: {block.heading}" for page in PAGES for block in page.blocks if not block.is_used]
    assert names or not unused, f"no scenario runs the commands of {unused}"


if __name__ == "__main__":
    main(sys.argv[1:])
