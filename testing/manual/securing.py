"""The scenario of users and certificates on the production cluster."""

import os
import shutil
import subprocess

from deployment import copy_archives, deploy
from hosts import TIMEOUT_SECONDS
from lab import MEMBERS, Lab
from pages import AUTH, BACKUP, GATEWAY, LOST_CREDENTIALS, TLS

ACQUIRE_LEADER = """
import sys, yaml
from patroni.dcs import get_dcs
dcs = get_dcs(yaml.safe_load(sys.stdin) | {"name": "node", "ttl": 30, "retry_timeout": 30, "loop_wait": 10})
assert dcs.attempt_to_acquire_leader()
"""


def credentials(lab: Lab) -> None:
    deploy(lab)
    with lab.undisturbed():
        manage_users(lab)
        change_ca(lab)
    lab["m1"].type("systemctl restart etcd; systemctl start etcd-backup")
    lab.check()


def manage_users(lab: Lab) -> None:
    assert lab.follow(TLS.under("TLS and mTLS")) == "app/greeting\nhello\n"
    lab.follow(BACKUP.under("Snapshots"))
    lab["m1"].type("etcdutl snapshot status /var/backups/etcd/*.db")
    use_gateway(lab)

    lab.follow(AUTH.under("Add a user"))
    put = put_as_billing(lab)
    assert lab.workstation.succeeds(put)
    revoke, install = TLS.under("Revoke")
    lab.follow([revoke])
    distribute(lab, "revoked.crl")
    lab.follow([install])
    assert not lab.workstation.succeeds(put)
    lab.workstation.type("issue_user billing")
    assert lab.workstation.succeeds(put)

    lab.follow(LOST_CREDENTIALS.under("Lost key"))
    assert "billing" in lab.ask("m1", "user list")


def change_ca(lab: Lab) -> None:
    put = put_as_billing(lab)
    lab.workstation.type("rm ca.key; issue_user billing || true")
    assert lab.workstation.succeeds(put), "a failed renewal destroys the old certificate"
    create, install, drop_old = TLS.under("Change the CA")
    lab.follow([create])
    distribute(lab, "ca.crt")
    lab.follow([install])
    renew_certificates(lab)
    assert lab.workstation.succeeds(put), "the old CA is dropped too early"
    lab.follow([drop_old])
    distribute(lab, "ca.crt")
    lab.follow([install])
    assert not lab.workstation.succeeds(put), "the old CA is still trusted"


def put_as_billing(lab: Lab) -> str:
    return f"{lab.etcdctl('billing', *MEMBERS)} put billing/a 1"


def distribute(lab: Lab, file: str) -> None:
    for name in MEMBERS:
        shutil.copy(lab.workstation.file(f"pki/{file}"), lab[name].file(file))


def use_gateway(lab: Lab) -> None:
    lab.follow(GATEWAY.under("Create", "Log in"))
    config = GATEWAY.sample("Configure Patroni", "yaml").replace("/etc/patroni", str(lab.workstation.file("pki")))
    patroni = lab.workstation.in_network(os.environ["PATRONI_PYTHON"], "-c", ACQUIRE_LEADER)
    subprocess.run(patroni, input=config, text=True, check=True, timeout=TIMEOUT_SECONDS)
    assert lab.ask("m2", "get --prefix /service/") == "/service/main/leader\nnode\n/service/test\nok\n"


def renew_certificates(lab: Lab) -> None:
    served = "cd pki; openssl s_client -connect 10.0.0.1:2379 -cert app.crt -key app.key </dev/null | openssl x509 -noout -serial"
    before = lab.workstation.run(served).stdout
    issue, install = TLS.under("Renewal")
    lab.follow([issue])
    copy_archives(lab, *MEMBERS)
    lab.follow([install])
    assert lab.workstation.run(served).stdout not in ("", before)
