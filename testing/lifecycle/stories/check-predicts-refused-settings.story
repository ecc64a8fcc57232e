# `etcdutl check` predicts the refusal of a flag and of a damaged snapshot, and the success of the restore.
setup 1-member wal-dir began-on-etcd-3.7 refused-settings
migrate to=current by=snapshot members=9
