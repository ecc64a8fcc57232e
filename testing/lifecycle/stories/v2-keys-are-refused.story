# A data directory with keys of the v2 API is refused, and migrated when they are deleted.
setup 1-member began-on-etcd-3.5 v2-keys
migrate to=current by=data-dir members=1
