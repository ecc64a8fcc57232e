"""Passwords need a choice of TLS, and the chart's users carry the mark by which it deletes them."""

import json
import tempfile
import unittest

import yaml
from control_plane import Object
from rendering import VALUES, helm, hook_events, one, render, settings

MARKER = "managed-by-helm"
ODD_NAMES = ["{{ fail 1 }}", "$(ETCDCTL_PASSWORD)", "--help", "a,b: 'c' \"d\" \\ #e", "two\nlines", "null", "007", "Zoë 🔑", "a\x85\x7f"]


def auth_file(objects: list[Object]) -> Object:
    return dict(json.loads(one(objects, "ConfigMap", "-users")["data"]["users.json"]))


def render_rbac(rbac: Object) -> list[Object]:
    with tempfile.NamedTemporaryFile("w") as file:
        yaml.safe_dump({"auth": {"rbac": rbac}}, file)
        file.flush()
        return render(f"--values={file.name}")


class ClientTls(unittest.TestCase):
    def test_passwords_need_a_choice(self) -> None:
        for arguments in (
            [],
            ["--is-upgrade"],
            ["--set=auth.client.secureTransport=null"],
            ["--set-string=auth.client.secureTransport=false"],
            ["--set-string=auth.client.secureTransport=false", "--skip-schema-validation"],
            ["--set=auth.client.useAutoTLS=true"],
            [f"--values={VALUES}/from-bitnami.yaml", "--set=auth.rbac.enabled=true"],
        ):
            with self.subTest(arguments):
                result = helm(*arguments, chooses_tls=False)
                self.assertNotEqual(result.returncode, 0)
                self.assertRegex(result.stderr, "auth.client.secureTransport")

    def test_plain_text_is_chosen_or_has_no_passwords(self) -> None:
        for values in ("auth.client.secureTransport=false", "auth.rbac.create=false"):
            objects = render(f"--set={values}", chooses_tls=False)
            self.assertIn(("ETCD_LISTEN_CLIENT_URLS", "http://0.0.0.0:2379"), settings(objects))

    def test_the_default_of_an_older_chart_is_no_choice(self) -> None:
        older = "--set=defaultsVersion=null"
        self.assertIn("--reset-then-reuse-values", helm(older, "--set=auth.client.secureTransport=false").stderr)
        render(older, "--set=auth.client.secureTransport=true")
        render(older, "--set=auth.client.secureTransport=false,auth.rbac.create=false")


class Users(unittest.TestCase):
    def test_all_users_but_root_are_marked(self) -> None:
        file = auth_file(render(f"--values={VALUES}/everything.yaml"))
        roles = {user["name"]: user["roles"] for user in file["users"]}
        self.assertEqual(roles, {"root": ["root"], "alice": ["app", MARKER], "Bob Smith": [MARKER], "carol": ["root", MARKER]})

    def test_the_hook_deletes_marked_users_also_if_the_values_have_none(self) -> None:
        objects = render("--is-upgrade")
        self.assertEqual(auth_file(objects)["roles"], [{"name": MARKER}])
        job = one(objects, "Job", "-finish")
        self.assertEqual(hook_events(job), {"post-install", "post-upgrade", "post-rollback"})
        self.assertIn(f"--prune-holders-of={MARKER}", job["spec"]["template"]["spec"]["containers"][0]["args"])

    def test_names_stay_text(self) -> None:
        users = [{"name": name, "noPassword": True, "roles": [name]} for name in ODD_NAMES]
        file = auth_file(render_rbac({"roles": [{"name": name} for name in ODD_NAMES], "users": users}))
        self.assertEqual(file["users"][1:], [{"name": name, "roles": [name, MARKER]} for name in ODD_NAMES])
