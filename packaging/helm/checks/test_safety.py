"""What protects a cluster also when Helm cannot read from Kubernetes."""

import re
import unittest

from container import expand
from control_plane import Object
from rendering import REPOSITORY, VALUES, hook_events, member_pod, one, render, settings, workloads

ISSUER = "certManager.enabled=true,certManager.issuerRef.name=company"


def shrink_arguments(old: list[Object], new: list[Object]) -> list[str]:
    """The values of --peer-urls in the hook of `new`, while `old` is installed."""
    present = [it for it in old if not hook_events(it)] + [it for it in new if "pre-upgrade" in hook_events(it)]
    maps = {it["metadata"]["name"]: it["data"] for it in present if it["kind"] == "ConfigMap"}
    pod = one(new, "Job", "-shrink")["spec"]["template"]["spec"]
    found = []
    for container in (it for it in pod["initContainers"] + pod["containers"] if "envFrom" in it):
        variables = {name: value for it in container["envFrom"] for name, value in maps.get(it["configMapRef"]["name"], {}).items()}
        found.append(expand(container["args"][-1], variables).removeprefix("--peer-urls="))
    return found


class Safety(unittest.TestCase):
    def test_every_pod_begins_with_a_flag_that_etcd_rejects(self) -> None:
        own = set(re.findall(r'flag\("([\w-]+)", "[^"]*", \w+, Own,', (REPOSITORY / "crates/base/config/src/flags.rs").read_text()))
        pods = workloads(render("--set=restore.from=s3://a"))
        self.assertEqual(len(pods), 6)
        for owner, pod in pods:
            with self.subTest(owner["metadata"]["name"]):
                first = (pod["spec"].get("initContainers") or pod["spec"]["containers"])[0]
                self.assertEqual(first["command"], ["etcd"])
                self.assertIn(first["args"][0].removeprefix("--").partition("=")[0], own)

    def test_a_member_checks_its_whole_volume(self) -> None:
        objects = render()
        mounts = {it["name"]: it["mountPath"] for it in member_pod(objects)["spec"]["containers"][0]["volumeMounts"]}
        self.assertEqual(dict(settings(objects))["ETCD_EXCLUSIVE_DIR"], mounts["data"])

    def test_a_member_has_one_temporary_directory(self) -> None:
        own = "--set=extraVolumes[0].name=own,extraVolumeMounts[0].name=own,extraVolumeMounts[0].mountPath=/tmp/"
        for objects, name in (render(), "retcd-tmp"), (render(own), "own"):
            mounts = member_pod(objects)["spec"]["containers"][0]["volumeMounts"]
            self.assertEqual([it["name"] for it in mounts if it["mountPath"].startswith("/tmp")], [name])

    def test_only_the_peer_certificate_of_a_shared_issuer_has_the_allowed_name(self) -> None:
        values = f"--set={ISSUER},auth.client.secureTransport=true,auth.client.commonNames={{alice,my-retcd-peer}}"
        objects = render(values)
        allowed = str(dict(settings(objects))["ETCD_PEER_CERT_ALLOWED_HOSTNAME"]).split(",")
        certificates = [it["spec"] for it in objects + render(values, "--namespace=other") if it["kind"] == "Certificate"]
        self.assertEqual([it["secretName"] for it in certificates if set(allowed) & set(it.get("dnsNames", []))], ["my-retcd-peer-tls"])
        # A wildcard stands for the first label only.
        self.assertNotIn("my-retcd-headless.default.svc.cluster.local", [name.partition(".")[2] for name in allowed])

    def test_a_member_never_gets_two_lists_of_allowed_peers(self) -> None:
        given = "extraEnvVars[0].name=ETCD_PEER_CERT_ALLOWED_CN,extraEnvVars[0].value=mine"
        self.assertNotIn("ETCD_PEER_CERT_ALLOWED_HOSTNAME", dict(settings(render(f"--set={ISSUER},{given}"))))
        self.assertIn(("ETCD_PEER_CERT_ALLOWED_CN", ""), settings(render(f"--set={ISSUER},extraEnvVarsCM=mine")))

    def test_members_need_users_only_if_the_values_have_them(self) -> None:
        self.assertIn("ETCD_AUTH_FILE", dict(settings(render())))
        self.assertNotIn("ETCD_AUTH_FILE", dict(settings(render(f"--values={VALUES}/throwaway.yaml"))))

    def test_the_hook_removes_no_member_if_other_values_change_too(self) -> None:
        old = render("--set=replicaCount=5")
        for values in ("persistence.size=16Gi", "resources.limits.cpu=much", "podLabels.a=no label", "service.clusterIP=None"):
            with self.subTest(values):
                refusal, _ = shrink_arguments(old, render(f"--set={values}"))
                self.assertIn("changes-only-replicaCount", refusal)
                self.assertEqual(shrink_arguments(render(), render(f"--set={values}")), ["", ""])
        for values in ("replicaCount=3", "image.tag=next,logLevel=warn,auth.rbac.rootPassword=secret"):
            refusal, urls = shrink_arguments(old, render(f"--set={values}"))
            self.assertEqual((refusal, re.findall(r"//my-retcd-(\d)", urls)), ("", ["4", "3"]))
        self.assertEqual(shrink_arguments([], render()), ["", ""])
