# A new member refuses a log with a write of the v2 API, and joins when the keys are deleted.
setup 1-member began-on-etcd-3.5 v2-keys
migrate to=current by=members members=1
