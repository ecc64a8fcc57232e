"""The lives of eight releases."""

import json
import secrets
import shutil
import subprocess

import observers
import steps
from control_plane import Object, make_certificate
from image import LAST_RELEASE_TAG
from release import CHART, NAME, Release, last_release_chart
from waiting import until
from writer import Writer

# A member checks passwords at a low priority, which takes long on a busy machine.
PATIENT = ("--dial-timeout=60s", "--command-timeout=60s")
PLAIN_TEXT = {"secureTransport": False}


def secured(release: Release, size: int) -> Writer:
    """Installs a cluster with everything on, and returns its application."""
    release.add_claim("backup")
    for name in ("backup-key", "data-key"):
        release.add_secret(name, {"key": secrets.token_hex(32)})
    role = {"name": "app", "permissions": [{"type": "readwrite", "key": "app/", "prefix": True}]}
    release.apply(
        replicaCount=size,
        auth={
            "client": {"secureTransport": True, "enableAuthentication": True, "commonNames": ["alice"]},
            "rbac": {"roles": [role], "users": [{"name": "alice", "roles": ["app"]}]},
        },
        backup={"url": "/backup/etcd", "existingClaim": "backup", "keySecret": "backup-key"},
        encryption={"keySecret": "data-key"},
        resources={"limits": {"cpu": "1", "memory": "512Mi"}},
    )
    release.passed(f"installed with size {size}, TLS, users, encryption and a backup")
    return alice(release)


def alice(release: Release) -> Writer:
    """With the certificate that the chart has made for her. Her password must work, too, and only for her keys."""
    work = release.work
    for name, content in release.secret(f"{NAME}-cert-alice").items():
        (work / name).write_bytes(content)
    (work / "ca.crt").write_text(release.api.call("GET", release.namespace, f"configmaps/{NAME}-ca")["data"]["ca.crt"])
    writer = Writer(release, "https", f"--cacert={work}/ca.crt", f"--cert={work}/tls.crt", f"--key={work}/tls.key")
    login = "--user=alice:" + release.secret(f"{NAME}-user-alice")["password"].decode()
    until("alice may read her keys", lambda: writer.etcdctl(login, "get", "app/a").returncode == 0)
    until("alice may not read other keys", lambda: "permission denied" in writer.etcdctl(login, "get", "other").stderr)
    return writer


def life(release: Release) -> None:
    """One writer, from the installation to beyond a restore."""
    writer = secured(release, 1)
    made = {name: release.secret(name) for name in release.names("secrets") if name.startswith(NAME)}
    steps.alerts_have_metrics(release)
    with writer.running():
        for size in (3, 5, 3):
            steps.scale(release, size)
    with writer.running():
        steps.upgrade(release, image={"tag": "next"})
    release.passed(f"upgraded one pod after the other; the longest time without a write was {writer.longest_gap_seconds:.1f} s")
    assert made == {name: release.secret(name) for name in made}, "an upgrade has changed a certificate or password"
    with writer.running():
        for ordinal in (1, 0):
            steps.lose_volume(release, ordinal)
    release.passed(writer.verify())

    steps.await_backup(release)
    release.stop(0, 1, 2, loses_volume=True)
    release.resume(0, 1, 2)
    steps.founds_nothing(release, others_waiting=2)
    release.passed("no empty cluster appears after the loss of all volumes")
    restore = {"from": "/backup/etcd"}
    release.refuses("only `helm install` restores", restore=restore)
    release.uninstall()
    release.refuses("a restore needs new volumes", restore=restore)
    release.delete_claims(0, 1, 2)
    release.apply(restore=restore)
    release.passed(f"restored: {writer.verify()}")

    # A second restore would lose what is written from here on.
    acknowledged, writer = writer.acknowledged, alice(release)
    writer.acknowledged = acknowledged
    with writer.running():
        release.stop(0)
        release.resume(0)
        release.settle()
        steps.lose_volume(release, 0)
        steps.scale(release, 5)
    steps.await_backup(release)
    release.passed(f"with restore.from still set, {writer.verify()}")


def upgrade(release: Release) -> None:
    """From the last release's chart and programs to these, with a writer, a lease and a watch."""
    release.chart = last_release_chart(release.work)
    release.values["image"] = {"tag": LAST_RELEASE_TAG}
    writer = secured(release, 3)
    release.chart = CHART
    with observers.watch(release, writer), observers.lease(release, writer), writer.running():
        steps.upgrade(release, image={"tag": "next"})
    release.passed(f"upgraded from the last release; the longest time without a write was {writer.longest_gap_seconds:.1f} s")
    release.passed(writer.verify())


def mishaps(release: Release) -> None:
    """What must be refused or waited for, and changes that are taken back."""
    writer = secured(release, 3)
    with writer.running():
        until("a pod may be evicted", lambda: steps.may_evict(release, 1))
        release.stop(0)
        until("no second pod may be evicted", lambda: not steps.may_evict(release, 1))
        release.refuses("would lose quorum", image={"tag": "next"})
        release.passed("while pod 0 is down, neither an eviction nor an upgrade stops another")

        release.stop(1)
        until("pod 2 is not ready without a majority", lambda: not release.pod(2).is_ready)
        release.stop(2)
        release.delete_claims(0)
        release.resume(0)
        steps.founds_nothing(release, others_waiting=0)
        release.resume(1, 2)
        release.settle()
        release.passed("pod 0 without data waits for the others, and joins them")

        steps.scale(release, 5)
        release.must("rollback", NAME, "--wait")
        release.values["replicaCount"] = 3
        release.settle()
        release.refuses("is that of a removed member", replicaCount=5)
        release.delete_claims(3, 4)
        release.passed("a rollback from 5 to 3 removes members")

        release.refuses("cannot change", containerPorts={"peer": 2390})
        release.refuses("is not the one in the Secret", auth={"client": PLAIN_TEXT, "rbac": {"rootPassword": "another"}})
        rejected: Object = {"persistence": {"size": "16Gi"}}
        for change in (rejected, {"podLabels": {"a": "no label"}}):
            release.refuses("an upgrade of its own", replicaCount=1, **change)
        release.refuses("Forbidden", **rejected)
        release.refuses("an upgrade of its own", replicaCount=1, **rejected)
        release.settle()
        release.passed("no member is removed together with a change that Kubernetes rejects")
        steps.scale(release, 1)
        steps.scale(release, 3)
    release.passed(writer.verify())


def defaults(release: Release) -> None:
    """Few values; users and TLS come later, and the release is installed again on its volumes."""
    release.refuses("auth.client.secureTransport has no default")
    release.apply(auth={"client": PLAIN_TEXT})
    release.must("test", NAME)
    password = release.secret(NAME)["etcd-root-password"].decode()
    writer = Writer(release, "http", f"--user=root:{password}")
    with writer.running():
        assert "user name is empty" in release.pod(0).execute("etcdctl", *PATIENT, "get", "app/1")[1]
        for prefix, secret in (("old/", "first"), ("new/", "second")):
            role = {"name": "app", "permissions": [{"type": "write", "key": prefix, "prefix": True}]}
            rbac: Object = {"roles": [role], "users": [{"name": "bob", "password": secret, "roles": ["app"]}]}
            release.apply(auth={"client": PLAIN_TEXT, "rbac": rbac})
        for login, key, answer in (("second", "new/a", "OK"), ("second", "old/a", "permission denied"), ("first", "new/a", "failed")):
            output = release.pod(0).execute("etcdctl", f"--user=bob:{login}", *PATIENT, "put", key, "1")[1]
            assert answer in output, f"a put of {key} with the {login} password: {output}"
        release.passed("upgrades change passwords and permissions")
    steps.upgrade(release, auth={"rbac": rbac, "client": {"secureTransport": True}})
    release.passed("an upgrade switches on TLS for clients")

    release.uninstall()
    left = {kind: release.names(kind) for kind in ("configmaps", "jobs", "services")}
    assert not any(left.values()), f"helm uninstall has left {left}"
    release.refuses("that of a larger cluster", replicaCount=1)
    release.apply()
    release.passed(f"installed again on the same volumes: {writer.verify()}")

    release.uninstall()
    labels = {"metadata": {"labels": {"app.kubernetes.io/component": "etcd"}}}
    release.api.call("PATCH", release.namespace, f"persistentvolumeclaims/data-{NAME}-0", labels)
    release.refuses("belongs to another chart")
    release.delete_claims(0, 1, 2)
    release.apply(persistence={"enabled": False})
    release.stop(0, 1, 2)
    release.resume(0, 1, 2)
    release.settle()
    assert "user name is empty" in release.pod(0).execute("etcdctl", *PATIENT, "put", "new/a", "1")[1]
    assert "OK" in release.pod(0).execute("etcdctl", "--user=bob:second", *PATIENT, "put", "new/a", "1")[1]
    release.passed("without volumes, the pods found a cluster again, with its users")

    password = release.secret(NAME)["etcd-root-password"].decode()
    assert release.attempt("--no-hooks", "--wait", auth={"rbac": {"create": False}}).returncode == 0
    release.pod(0).execute("etcdctl", f"--user=root:{password}", *PATIENT, "auth", "disable")
    assert "OK" in release.pod(0).execute("etcdctl", *PATIENT, "put", "a", "1")[1]
    release.passed("authentication is switched off as the manual says")


def users(release: Release) -> None:
    """Users leave the values, beginning with those of the last release's chart. Others stay."""
    odd = '{{ fail 1 }} $(ETCDCTL_PASSWORD), "Zoë"'
    release.add_secret("passwords", {"password": "secret"})

    def auth(*entries: Object) -> Object:
        """Values with these users, and with the roles that they have."""
        names = {role for entry in entries for role in entry["roles"]} - {"root"}
        roles = [{"name": name, "permissions": [{"type": "readwrite", "key": name}]} for name in sorted(names)]
        return {"client": PLAIN_TEXT, "rbac": {"roles": roles, "users": list(entries)}}

    def user(name: str, *roles: str) -> Object:
        return {"name": name, "roles": list(roles), "existingSecret": "passwords"}

    def etcdctl(name: str, *arguments: str) -> str:
        return release.pod(0).execute("etcdctl", f"--user={name}", "--password=secret", *PATIENT, *arguments)[1]

    def expect(*names: str) -> None:
        stored = json.loads(release.etcdctl(release.pod(0), "user", "list", "--write-out=json"))["users"]
        assert set(stored) == {"root", "manual", *names}, f"the users are {stored}"

    alice, bob = user("alice", "app", "extra"), user("bob", "app")
    release.chart = last_release_chart(release.work)
    release.apply(replicaCount=1, image={"tag": LAST_RELEASE_TAG}, auth={"rbac": auth(alice, bob, user(odd, "root"))["rbac"]})
    release.etcdctl(release.pod(0), "user", "add", "manual:secret")
    release.etcdctl(release.pod(0), "user", "grant-role", "manual", "app")
    release.chart, release.values["image"] = CHART, {"tag": "next"}
    release.refuses("auth.client.secureTransport has no default")
    reused = release.helm("upgrade", NAME, str(CHART), "--reuse-values")
    assert "use --reset-then-reuse-values" in reused.stderr, reused.stderr
    release.must("upgrade", NAME, str(CHART), "--reset-then-reuse-values", "--set=auth.client.secureTransport=false", "--dry-run=server")
    release.passed("a release in plain text is not upgraded without a choice of TLS")

    assert release.attempt("--no-hooks", "--wait", auth=auth(alice, bob)).returncode == 0
    expect("alice", "bob", odd)
    release.apply(auth=auth(alice))
    expect("alice")
    release.etcdctl(release.pod(0), "user", "add", "bob:secret")
    release.passed("users of the last release's chart are deleted, also if no hook ran when they left")

    carol = user("carol", "reports")
    release.apply(auth=auth(alice, carol, user(odd, "root")))
    expect("alice", "bob", "carol", odd)
    assert "OK" in etcdctl("carol", "put", "reports", "1") and "OK" in etcdctl("alice", "put", "extra", "1")
    apply = ("auth", "apply", "/etc/retcd/users/users.json")
    assert "defines no role" in etcdctl(odd, *apply, "--prune-holders-of=mistyped")
    release.etcdctl(release.pod(0), "user", "grant-role", "bob", "root")
    release.etcdctl(release.pod(0), "user", "grant-role", "bob", "reports")
    assert "could delete itself" in etcdctl("bob", *apply, "--prune-holders-of=reports")
    release.etcdctl(release.pod(0), "user", "grant-role", "root", "managed-by-helm")

    # Kubernetes rejects the label, and with it the hook's Job.
    release.refuses("post-upgrade", auth=auth(alice), jobs={"podLabels": {"a": "no label"}}, preUpgradeJob={"enabled": False})
    release.settle()
    expect("alice", "bob", "carol", odd)
    release.apply(auth=auth(user("alice", "app")))
    expect("alice", "bob")
    assert "authentication failed" in etcdctl("carol", "get", "reports")
    assert "permission denied" in etcdctl("alice", "put", "extra", "2")
    assert "OK" in etcdctl("alice", "put", "app", "1") and "OK" in etcdctl("manual", "put", "app", "1")
    release.passed("users and roles that left during a failed upgrade give no access; root and users made by hand stay")

    release.apply(auth=auth(user("dave", "app")))
    expect("bob", "dave")
    release.must("rollback", NAME, "--wait")
    release.settle()
    expect("alice", "bob")
    release.passed("a rollback deletes the users that the upgrade has added")


def migration(release: Release) -> None:
    """A single member without TLS or users is lost. Its snapshot becomes a cluster with given certificates and signed tokens."""
    release.apply(replicaCount=1, auth={"rbac": {"create": False}, "peer": {"secureTransport": False}})
    release.etcdctl(release.pod(0), "put", "app/old", "kept")
    release.etcdctl(release.pod(0), "snapshot", "save", "/var/lib/etcd/old.db")
    volume = release.node.runtime.claim_directory(release.api.call("GET", release.namespace, f"persistentvolumeclaims/data-{NAME}-0"))
    snapshot = release.add_claim("snapshots") / "old.db"
    shutil.copyfile(volume / "old.db", snapshot)
    release.stop(0, loses_volume=True)
    release.resume(0)
    steps.founds_nothing(release, others_waiting=0)
    release.passed("a single member that has lost its volume does not start empty")
    release.uninstall()
    release.delete_claims(0)

    certificate, key, domain = release.work / "cert.pem", release.work / "key.pem", f"{release.namespace}.svc.cluster.local"
    make_certificate(certificate, key, f"DNS:*.{NAME}-headless.{domain},DNS:{NAME}.{domain}")
    release.add_secret("given", {"cert.pem": certificate.read_text(), "key.pem": key.read_text(), "ca.crt": certificate.read_text()})
    given = {"secureTransport": True, "existingSecret": "given", "enableAuthentication": True}
    source = {"enabled": True, "existingClaim": "snapshots", "snapshotFilename": "old.db"}
    release.refuses("give root's password", auth={"client": given}, startFromSnapshot=source)
    release.values["auth"] = {"client": given, "peer": given, "rbac": {"rootPassword": "secret"}, "token": {"type": "jwt"}}
    release.refuses("etcd-restore", startFromSnapshot=source | {"snapshotFilename": "missing.db"})
    release.must("uninstall", NAME)
    release.apply(replicaCount=3, startFromSnapshot=source)
    writer = Writer(release, "https", "--user=root:secret", f"--cacert={certificate}", f"--cert={certificate}", f"--key={key}")
    writer.acknowledged["app/old"] = "kept"
    with writer.running():
        steps.lose_volume(release, 0)
    release.passed(f"started from a snapshot at the second attempt, with given certificates: {writer.verify()}")


def maintenance(release: Release) -> None:
    """The procedures of the manual that go beyond `helm upgrade`, and the repair of a cluster that is down."""
    api, namespace = release.api, release.namespace
    release.apply(replicaCount=5, auth={"client": PLAIN_TEXT})
    writer = Writer(release, "http", "--user=root:new")
    login = "--user=root:" + release.secret(NAME)["etcd-root-password"].decode()
    release.pod(0).execute("etcdctl", login, *PATIENT, "user", "passwd", "root", "--interactive=false", stdin=b"new\n")
    for name in (NAME, f"{NAME}-peer-tls"):
        api.call("DELETE", namespace, f"secrets/{name}")
    with writer.running():
        release.apply(auth={"client": PLAIN_TEXT, "rbac": {"rootPassword": "new"}})
        release.stop(0)
        release.resume(0)
        release.settle()
        release.passed("installed with size 5; root has another password, and peers another certificate")

        api.call("DELETE", namespace, f"statefulsets/{NAME}", {"propagationPolicy": "Orphan"})
        until("the StatefulSet is gone", lambda: not release.names("statefulsets"))
        release.apply(persistence={"size": "16Gi"})
        release.values["replicaCount"] = 1
        result = release.attempt()
        assert result.returncode == 0, result.stderr
        release.settle()
        assert release.names("persistentvolumeclaims") == [f"data-{NAME}-0"]
        release.passed("changed the size of the volumes, and scaled from 5 to 1 without --wait")

        release.attempt("--no-hooks", autoCompactionRetention="nonsense")
        until("the member fails to start", lambda: release.pod(0).starts > 1)
        release.must("rollback", NAME)
        release.settle()
        release.passed("a rollback repairs a member that does not start")

        api.call("PATCH", namespace, f"statefulsets/{NAME}/scale", {"spec": {"replicas": 0}})
        until("all pods are gone", lambda: not release.members())
        api.call("PATCH", namespace, f"statefulsets/{NAME}/scale", {"spec": {"replicas": 1}})
        release.settle()
        steps.scale(release, 3)
    release.passed(f"scaled to 0 and back: {writer.verify()}")


def strangers(release: Release) -> None:
    """The volume of another chart, and a client whose certificate has the members' authority."""
    release.values["auth"] = {"client": PLAIN_TEXT}
    claim = f"data-{NAME}-0"
    volume = release.add_claim(claim)
    volume.joinpath("data").mkdir()
    volume.joinpath("data/member_id").write_text("8e9e05c52164694d\n")
    files = sorted(volume.rglob("*"))
    release.refuses("belongs to another chart")
    labels = {"metadata": {"labels": {"app.kubernetes.io/component": "member"}}}
    release.api.call("PATCH", release.namespace, f"persistentvolumeclaims/{claim}", labels)
    assert release.attempt("--no-hooks", replicaCount=1).returncode == 0
    until("the pod refuses the volume", lambda: "member_id belongs to etcd" in release.pod(0).log.read_text())
    assert sorted(volume.rglob("*")) == files, "the pod has written to the volume"
    release.passed("the chart refuses the claim of another chart, and the pod its files")
    release.uninstall()
    release.delete_claims(0)

    work = release.work
    make_certificate(work / "cert.pem", work / "key.pem", f"DNS:*.{NAME}-headless.{release.namespace}.svc.cluster.local")
    authority = (work / "cert.pem").read_text()
    release.add_secret("given", {"cert.pem": authority, "key.pem": (work / "key.pem").read_text(), "ca.crt": authority})
    request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=walk", "-addext", "basicConstraints=CA:FALSE"]
    issue = ["-CA", "cert.pem", "-CAkey", "key.pem", "-out", "client.pem", "-keyout", "client-key.pem"]
    subprocess.run([*request, *issue], cwd=work, check=True, capture_output=True)
    release.apply(replicaCount=1, auth={"client": PLAIN_TEXT, "peer": {"existingSecret": "given"}})
    until("the peer port accepts a member", lambda: steps.peer_port_accepts(release.pod(0), work / "cert.pem", work / "key.pem"))
    assert not steps.peer_port_accepts(release.pod(0), work / "client.pem", work / "client-key.pem")
    release.passed("the peer port refuses a client's certificate with the members' authority and common name")


ALL = {scenario.__name__: scenario for scenario in (life, upgrade, mishaps, defaults, users, migration, maintenance, strangers)}
