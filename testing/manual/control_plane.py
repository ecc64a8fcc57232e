"""Hosts that run etcd as a static pod, with kubeadm's paths."""

import shutil
from pathlib import Path

from hosts import ADDRESSES, Host
from lab import MEMBERS

MANIFEST = "/etc/kubernetes/manifests/etcd.yaml"
PKI = "/etc/kubernetes/pki/etcd"


def manifest(name: str) -> str:
    """The keys are sorted and indented as by kubeadm, since the manual edits the file with sed."""
    address = ADDRESSES[name]
    cluster = ",".join(f"{member}=https://{ADDRESSES[member]}:2380" for member in MEMBERS)
    return f"""apiVersion: v1
kind: Pod
metadata:
  name: etcd
  namespace: kube-system
spec:
  containers:
  - command:
    - etcd
    - --advertise-client-urls=https://{address}:2379
    - --cert-file={PKI}/member.crt
    - --client-cert-auth=true
    - --data-dir=/var/lib/etcd
    - --experimental-initial-corrupt-check=true
    - --initial-advertise-peer-urls=https://{address}:2380
    - --initial-cluster={cluster}
    - --key-file={PKI}/member.key
    - --listen-client-urls=https://127.0.0.1:2379,https://{address}:2379
    - --listen-metrics-urls=http://127.0.0.1:2381
    - --listen-peer-urls=https://{address}:2380
    - --name={name}
    - --peer-cert-file={PKI}/member.crt
    - --peer-client-cert-auth=true
    - --peer-key-file={PKI}/member.key
    - --peer-trusted-ca-file={PKI}/ca.crt
    - --trusted-ca-file={PKI}/ca.crt
    image: etcd
    name: etcd
    startupProbe:
      failureThreshold: 24
      httpGet:
        host: 127.0.0.1
        path: /health
        port: 2381
      timeoutSeconds: 15
    volumeMounts:
    - mountPath: /var/lib/etcd
      name: etcd-data
    - mountPath: {PKI}
      name: etcd-certs
  hostNetwork: true
  volumes:
  - hostPath:
      path: {PKI}
    name: etcd-certs
  - hostPath:
      path: /var/lib/etcd
    name: etcd-data
"""


def start(host: Host) -> None:
    """Starts etcd on a host that has the production page's certificates."""
    host.type(f"""
        mkdir -p /etc/kubernetes/manifests {PKI}
        cp /etc/etcd/pki/{{ca.crt,member.*}} {PKI}
        for kind in crt key; do cp /etc/etcd/pki/root.$kind {PKI}/healthcheck-client.$kind; done""")
    host.file(MANIFEST).write_text(manifest(host.name))
    shutil.copy(Path(__file__).with_name("kubelet.sh"), host.file("kubelet.sh"))
    host.type("systemd-run --unit kubelet --property DefaultDependencies=no /root/kubelet.sh")
