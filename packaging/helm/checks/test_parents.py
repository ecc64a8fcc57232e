"""The chart as a dependency with the alias `etcd`, with the kind of values that APISIX, Milvus and Mayastor give Bitnami's."""

import shutil
import tempfile
import unittest
from pathlib import Path

import yaml
from control_plane import Object
from release import CHART
from rendering import VALUES, helm, one, render, settings

APISIX = {
    "image": {"registry": "docker.io", "repository": "bitnamilegacy/etcd", "tag": "latest"},
    "auth": {"rbac": {"create": False, "rootPassword": ""}, "tls": {"enabled": False, "verify": True}},
    "containerSecurityContext": {"enabled": False},
    "service": {"port": 2379},
    "timeout": 30,
}
MILVUS = {
    "name": "etcd",
    "image": {"repository": "milvusdb/etcd", "tag": "3.5.18-r1"},
    "auth": {"rbac": {"enabled": False}},
    "pdb": {"create": False},
    "service": {"port": 2379, "peerPort": 2380},
    "persistence": {"storageClass": None, "accessMode": "ReadWriteOnce"},
    "readinessProbe": {"periodSeconds": 20},
    "autoCompactionRetention": "1000",
}
RETCD = "--set=etcd.image.repository=retcd"


class Parents(unittest.TestCase):
    def parent(self, values: Object, template: str = "") -> Path:
        chart = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copytree(CHART, chart / "charts/retcd")
        dependency = {"name": "retcd", "alias": "etcd", "version": "*"}
        (chart / "Chart.yaml").write_text(yaml.dump({"apiVersion": "v2", "name": "app", "version": "1.0.0", "dependencies": [dependency]}))
        (chart / "values.yaml").write_text(yaml.dump({"etcd": values}))
        (chart / "templates").mkdir()
        (chart / "templates/app.yaml").write_text(template)
        return chart

    def test_apisix_finds_the_password_of_root(self) -> None:
        names = '{secret: {{ template "common.names.fullname" .Subcharts.etcd }}, own: {{ include "common.names.fullname" . }} }'
        chart = self.parent(APISIX, f"apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: app}}\ndata: {names}")
        self.assertIn("needs an image of retcd", helm(chart=chart).stderr)
        self.assertIn("needs auth.client.secureTransport", helm(RETCD, "--set=etcd.auth.tls.enabled=true", chart=chart).stderr)
        users = "--set=etcd.auth.rbac.create=true"
        self.assertIn("auth.client.secureTransport has no default", helm(RETCD, users, chart=chart).stderr)
        for values, name in (("replicaCount=3", "my-etcd"), ("fullnameOverride=store", "store")):
            objects = render(RETCD, users, f"--set=etcd.auth.client.secureTransport=true,etcd.{values}", chart=chart)
            self.assertEqual(one(objects, "ConfigMap", "app")["data"], {"secret": name, "own": "my-app"})
            self.assertIn("etcd-root-password", one(objects, "Secret", name)["data"])

    def test_milvus_gets_neither_etcd_nor_users_that_it_does_not_know(self) -> None:
        chart = self.parent(MILVUS)
        self.assertIn("needs an image of retcd", helm(chart=chart).stderr)
        self.assertIn("set auth.rbac.create=false", helm(RETCD, chart=chart).stderr)
        objects = render(RETCD, "--set=etcd.auth.rbac.create=false", chart=chart)
        self.assertNotIn("ETCD_AUTH_FILE", dict(settings(objects)))
        self.assertEqual(one(objects, "Service", "my-etcd")["spec"]["ports"][0]["port"], 2379)

    def test_mayastor_needs_no_other_values(self) -> None:
        objects = render(chart=self.parent(yaml.safe_load((VALUES / "from-bitnami.yaml").read_text())))
        self.assertNotIn("ETCD_AUTH_FILE", dict(settings(objects)))
        self.assertEqual(one(objects, "StatefulSet", "my-etcd")["spec"]["volumeClaimTemplates"][0]["spec"]["storageClassName"], "local")
