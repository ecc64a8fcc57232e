"""What the chart renders and refuses without a cluster."""

import json
import re
import subprocess
import tempfile
import tomllib
import unittest

import yaml
from control_plane import Object
from release import CHART
from rendering import REPOSITORY, VALUES, helm, member_pod, one, render, settings

ALERTS = REPOSITORY / "docs/alerts.yml"
# Arguments of --set, and a part of the message.
REFUSED = {
    "replicaCount=0": "choose 1, 3 or 5",
    "replicaCount=2": "choose 1, 3 or 5",
    "replicaCount=7": "choose 1, 3 or 5",
    "auth.peer.secureTransport=false": "authentication needs auth.peer.secureTransport",
    "auth.client.secureTransport=false,auth.client.enableAuthentication=true": "need auth.client.secureTransport",
    "auth.client.secureTransport=false,auth.client.existingSecret=mine": "needs auth.client.secureTransport",
    "auth.client.secureTranport=true": "secureTranport",
    "auth.token.type=jwt,auth.token.signMethod=ES256": "needs a key",
    "auth.rbac.create=false,auth.rbac.allowNoneAuthentication=false": "needs auth.rbac.create",
    "auth.rbac.create=false,auth.rbac.users[0].name=a": "need auth.rbac.create",
    "auth.rbac.users[0].name=root": "exists already",
    "auth.rbac.users[0].name=A": "give it an existingSecret",
    "auth.rbac.users[0].name=a,auth.rbac.users[0].roles={b}": "not in auth.rbac.roles",
    "auth.rbac.roles[0].name=managed-by-helm": "Choose another name",
    "backup.url=s3://a,encryption.keySecret=data": "set backup.keySecret",
    "backup.url=s3://a,extraEnvVars[0].name=ETCD_ENCRYPTION_KEY_COMMAND,extraEnvVars[0].value=kms": "set backup.keySecret",
    "backup.url=/backup": "is on no volume",
    "backup.url=/backups,backup.existingClaim=a": "is on no volume",
    "backup.existingClaim=a": "no backup without backup.url",
    "restore.form=s3://a": "form",
    "restore.toTime=10m": "without restore.from",
    "restore.from=s3://a,restore.toTime=10m,restore.toRevision=5": "choose one of",
    "restore.from=s3://a,persistence.enabled=false": "needs persistence",
    "startFromSnapshot.enabled=true": "needs existingClaim",
    "readinessProbe.enabled=false": "all members at once",
    "updateStrategy.rollingUpdate.maxUnavailable=2": "must be 1",
    "pdb.minAvailable=1": "no quorum",
    "pdb.maxUnavailable=34%": "no quorum",
    "replicaCount=5,pdb.maxUnavailable=3": "no quorum",
    "podManagementPolicy=OrderedReady": "must be Parallel",
    "extraEnvVars[0].name=ETCD_INITIAL_CLUSTER_STATE": "remove ETCD_INITIAL_CLUSTER_STATE",
    "image.repository=bitnamilegacy/etcd": "needs an image of retcd",
    "image.registry=registry.k8s.io,image.repository=etcd": "needs an image of retcd",
    "extraEnvVars[0].name=ETCD_AUTH_FILE": "remove ETCD_AUTH_FILE",
    "disasterRecovery.enabled=true": "set backup.url",
    "configuration=name: a": "use extraEnvVars",
}


class Rendering(unittest.TestCase):
    def test_objects_fit_the_schemas_of_kubernetes(self) -> None:
        objects = [it for values in VALUES.iterdir() for it in render(f"--values={values}", chooses_tls=False)]
        built_in = [it for it in objects if not it["apiVersion"].startswith(("cert-manager.io", "monitoring.coreos.com"))]
        with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
            yaml.safe_dump_all(built_in, file)
            file.flush()
            result = subprocess.run(["kubernetes-validate", "--strict", file.name], capture_output=True, text=True)
        problems = [line for line in (result.stdout + result.stderr).splitlines() if not line.startswith("INFO")]
        self.assertEqual((result.returncode, problems), (0, []))

    def test_dangerous_values_are_refused_with_advice(self) -> None:
        for values, message in REFUSED.items():
            with self.subTest(values):
                result = helm(f"--set={values}")
                self.assertNotEqual(result.returncode, 0)
                self.assertIn(message, result.stderr)

    def test_the_chart_has_the_version_of_the_programs(self) -> None:
        version = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]["version"]
        chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
        self.assertEqual((chart["version"], chart["appVersion"]), (version, version))

    def test_the_schema_knows_every_value(self) -> None:
        def check(values: Object, schema: Object) -> None:
            for key, value in values.items():
                self.assertIn(key, schema["properties"])
                if isinstance(value, dict):
                    check(value, schema["properties"][key])

        check(yaml.safe_load((CHART / "values.yaml").read_text()), json.loads((CHART / "values.schema.json").read_text()))

    def test_the_examples_of_the_manual_render_with_tls(self) -> None:
        pages = [(REPOSITORY / "docs" / page).read_text() for page in ("deploy/helm.md", "migrate/bitnami.md")]
        examples = [example for page in pages for example in re.findall(r"```yaml\n(.*?)```", page, re.DOTALL)]
        self.assertTrue(examples)
        for example in examples:
            with self.subTest(example), tempfile.NamedTemporaryFile("w") as file:
                file.write(example)
                file.flush()
                objects = render(f"--values={file.name}", chooses_tls=False)
                self.assertIn(("ETCD_LISTEN_CLIENT_URLS", "https://0.0.0.0:2379"), settings(objects))

    def test_the_backup_of_encrypted_volumes_may_be_plain_by_choice(self) -> None:
        choice = "extraEnvVars[0].name=ETCD_BACKUP_KEY_FILE,extraEnvVars[0].value=none"
        objects = render(f"--set=backup.url=s3://a,encryption.keySecret=data,{choice}")
        self.assertIn(("ETCD_BACKUP_KEY_FILE", "none"), settings(objects))
        # The chart cannot see whether this Secret has the key.
        render("--set=backup.url=s3://a,encryption.keySecret=data,extraEnvVarsSecret=more")

    def test_every_alert_of_the_manual_names_its_cluster(self) -> None:
        objects = render("--set=metrics.enabled=true,metrics.prometheusRule.enabled=true", "--namespace=123")
        [rendered], [source] = one(objects, "PrometheusRule")["spec"]["groups"], yaml.safe_load(ALERTS.read_text())["groups"]
        self.assertEqual([rule["alert"] for rule in rendered["rules"]], [rule["alert"] for rule in source["rules"]])
        for rule in rendered["rules"]:
            self.assertIn('namespace="123",job="my-retcd"', rule["expr"])
            self.assertEqual((rule["labels"]["namespace"], rule["labels"]["job"]), ("123", "my-retcd"))

    def test_neither_size_nor_restore_changes_the_pod(self) -> None:
        for values in ("replicaCount=1", "replicaCount=5", "restore.from=s3://a"):
            self.assertEqual(member_pod(render(f"--set={values}")), member_pod(render()))

    def test_only_an_installation_restores(self) -> None:
        self.assertIn("etcdutl", helm("--set=restore.from=s3://a").stdout)
        self.assertNotIn("etcdutl", helm("--set=restore.from=s3://a", "--is-upgrade").stdout)

    def test_a_restored_or_existing_cluster_is_never_founded(self) -> None:
        for values, is_forbidden in (("restore.from=s3://a", True), ("initialClusterState=existing", True), ("replicaCount=5", False)):
            data = one(render(f"--set={values}"), "ConfigMap", "-members")["data"]
            self.assertEqual(len(data["ETCD_JOIN"].split(",")), 5)
            self.assertEqual(data.get("ETCD_CLUSTER_ID"), "any" if is_forbidden else None)

    def test_jobs_are_no_members(self) -> None:
        objects = render(f"--values={VALUES}/everything.yaml")
        selector = one(objects, "PodDisruptionBudget")["spec"]["selector"]["matchLabels"].items()
        self.assertLessEqual(selector, member_pod(objects)["metadata"]["labels"].items())
        for pod in (it["spec"].get("template", it) for it in objects if it["kind"] in ("Job", "Pod")):
            self.assertFalse(selector <= pod["metadata"]["labels"].items())

    def test_large_numbers_stay_whole_and_extra_variables_win(self) -> None:
        objects = render(f"--values={VALUES}/everything.yaml")
        self.assertIn(("ETCD_AUTO_COMPACTION_RETENTION", "10000000"), settings(objects))
        self.assertEqual([value for name, value in settings(objects) if name == "ETCD_LOG_LEVEL"], ["warn"])
        self.assertIn("--to-revision=12345678901", one(objects, "Job", "-restore")["spec"]["template"]["spec"]["containers"][0]["args"])

    def test_applications_find_what_bitnamis_chart_gave_them(self) -> None:
        objects = render(f"--values={VALUES}/from-bitnami.yaml", "--set=auth.rbac.create=true,auth.rbac.enabled=true")
        self.assertEqual(one(objects, "Service", "my-etcd")["spec"]["ports"][0]["port"], 12379)
        self.assertIn("etcd-root-password", one(objects, "Secret", "my-etcd")["data"])

    def test_cert_manager_fills_the_secrets_that_members_mount(self) -> None:
        objects = render(f"--values={VALUES}/cert-manager.yaml")
        issued = {it["spec"]["secretName"]: it["spec"] for it in objects if it["kind"] == "Certificate"}
        issuers = set()
        for volume in (it for it in member_pod(objects)["spec"]["volumes"] if "secret" in it):
            certificate = issued[volume["secret"]["secretName"]]
            self.assertIn("my-retcd-4.my-retcd-headless.default.svc.cluster.local", certificate["dnsNames"])
            issuers.add(one(objects, "Issuer", certificate["issuerRef"]["name"])["spec"]["ca"]["secretName"])
        self.assertEqual(len(issuers & issued.keys()), 2)

    def test_peers_of_a_shared_authority_are_checked_by_address(self) -> None:
        for values in ("auth.peer.existingSecret=mine", "certManager.enabled=true,certManager.issuerRef.name=company"):
            self.assertNotIn("ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION", dict(settings(render(f"--set={values}"))))

    def test_openshift_chooses_the_ids(self) -> None:
        context = member_pod(render("--api-versions=security.openshift.io/v1"))["spec"]["securityContext"]
        self.assertFalse(context.keys() & {"runAsUser", "runAsGroup", "fsGroup"})

    def test_the_longest_names_fit(self) -> None:
        for it in render(f"--set=fullnameOverride={'a' * 70},restore.from=s3://a"):
            if it["kind"] in ("Job", "Pod", "Service"):
                self.assertLessEqual(len(it["metadata"]["name"]), 63)
