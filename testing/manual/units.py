"""The package's systemd units on bad days."""

from hosts import wait_until
from lab import Lab

SNAPSHOTS = "/var/backups/etcd"


def units(lab: Lab) -> None:
    m1, m2 = lab["m1"], lab["m2"]
    for host in (m1, m2):
        url = f"http://{host.address}:2380"
        host.type(f"""dpkg -i retcd_*.deb
            unset ETCDCTL_ENDPOINTS
            printf 'ETCD_%s\\n' LISTEN_PEER_URLS={url} INITIAL_ADVERTISE_PEER_URLS={url} \\
              INITIAL_CLUSTER=m1=http://{m1.address}:2380,m2=http://{m2.address}:2380 >>/etc/default/etcd
            systemctl enable etcd""")

    m1.type("systemctl start --no-block multi-user.target")
    wait_until("the boot ends without a quorum", lambda: m1.succeeds("systemctl is-active multi-user.target"))
    assert m1.run("systemctl is-active etcd").stdout == "activating\n"
    m2.type("systemctl start etcd")

    kept = ["2020-01-01T0000Z.db.copy", "before-upgrade.db", "kept/2020-01-01T0000Z.db"]
    m1.type(f"mkdir {SNAPSHOTS}/kept; cd {SNAPSHOTS}; touch -d 2020-01-01 2020-01-01T0000Z.db {' '.join(kept)}; chown -R etcd .")
    assert m1.type("systemctl start etcd-backup; find * -type f -mtime +1 | sort").split() == kept
    m2.type("systemctl stop etcd")
    assert not m1.succeeds("systemctl start etcd-backup"), "the timer accepts an unconfirmed snapshot"
    m2.type("systemctl start etcd")

    m1.type("until etcdctl member remove $(etcdctl member list | grep m2 | cut -d, -f1); do sleep 1; done")
    wait_until("the removed member stays stopped", lambda: m2.run("systemctl is-active etcd").stdout == "inactive\n")
