# While the cluster version is held, one member returns to etcd 3.5 without downtime. The version rises after the release.
setup 3-members mtls began-on-etcd-3.5 hold
migrate to=current by=data-dir members=9
