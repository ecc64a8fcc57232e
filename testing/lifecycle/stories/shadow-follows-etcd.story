# A shadow verifies random requests, and leaves the cluster before the migration.
setup 1-member began-on-etcd-3.7 shadow
migrate to=current by=data-dir members=9
