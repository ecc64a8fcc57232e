"""The network policies, evaluated for the rendered pods in a namespace that denies all other traffic."""

import unittest

import yaml
from control_plane import Object
from rendering import REPOSITORY, hook_events, member_pod, render, workloads

CLOSED = "networkPolicy.allowExternal=false,networkPolicy.allowExternalEgress=false"
STORE = "networkPolicy.extraEgress[0].ports[0].port=443"


def selects(selector: Object, pod: Object | None) -> bool:
    return pod is not None and bool(selector["matchLabels"].items() <= pod["metadata"]["labels"].items())


def allows(policies: list[Object], direction: str, pod: Object, other: Object | None, port: int, protocol: str = "TCP") -> bool:
    """`other` is None for an address outside the namespace."""

    def matches(rule: Object) -> bool:
        peers, ports = rule.get("to" if direction == "egress" else "from"), rule.get("ports")
        has_port = not ports or any((it["port"], it.get("protocol", "TCP")) == (port, protocol) for it in ports)
        return has_port and (not peers or any(selects(it["podSelector"], other) for it in peers))

    specs = [it["spec"] for it in policies if selects(it["spec"]["podSelector"], pod)]
    return any(matches(rule) for spec in specs if direction.title() in spec["policyTypes"] for rule in spec[direction])


def policies_of(objects: list[Object], event: str = "") -> list[Object]:
    """Those of a hook's event, or else the ordinary ones."""
    policies = [it for it in objects if it["kind"] == "NetworkPolicy"]
    return [it for it in policies if (event in hook_events(it) if event else not hook_events(it))]


class Network(unittest.TestCase):
    def test_every_pod_reaches_what_it_needs(self) -> None:
        for values in ("replicaCount=3", CLOSED, f"{CLOSED},{STORE}"):
            objects = render(f"--set=restore.from=s3://a,containerPorts.client=3379,{values}")
            member, ordinary = member_pod(objects), policies_of(objects)
            for owner, pod in workloads(objects):
                name = owner["metadata"]["name"]
                # Such a hook cannot count on any ordinary object.
                for event in [it for it in hook_events(owner) if it.startswith("pre-")] or [""]:
                    with self.subTest(values=values, pod=name, event=event):
                        policies = policies_of(objects, event)
                        self.assertTrue(all(allows(policies, "egress", pod, None, 53, it) for it in ("UDP", "TCP")))
                        if name.endswith("-restore"):
                            self.assertTrue(allows(policies, "egress", pod, None, 443))
                            continue
                        self.assertTrue(allows(policies, "egress", pod, member, 3379) and allows(ordinary, "ingress", member, pod, 3379))
                        self.assertEqual(allows(ordinary, "ingress", member, pod, 2380), pod == member)
            self.assertTrue(allows(ordinary, "egress", member, member, 2380))
            self.assertEqual(allows(ordinary, "egress", member, None, 443), values != CLOSED)

    def test_closed_egress_holds_for_jobs_too(self) -> None:
        objects = render(f"--set={CLOSED}")
        policies = [it for it in objects if it["kind"] == "NetworkPolicy"]
        self.assertFalse(any(allows(policies, "egress", pod, None, 443) for _, pod in workloads(objects)))

    def test_the_plain_manifest_admits_only_members_and_labeled_clients(self) -> None:
        objects = list(yaml.safe_load_all((REPOSITORY / "packaging/kubernetes/cluster.yaml").read_text()))
        member, policies = member_pod(objects), policies_of(objects)
        client, stranger = ({"metadata": {"labels": labels}} for labels in ({"etcd-client": "true"}, {"app": "other"}))
        for other, expected in ((member, [2379, 2380]), (client, [2379, 2381]), (stranger, []), (None, [])):
            with self.subTest(other):
                self.assertEqual([port for port in (2379, 2380, 2381) if allows(policies, "ingress", member, other, port)], expected)
