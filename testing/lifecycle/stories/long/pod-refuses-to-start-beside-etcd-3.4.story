# etcd 3.4 members refuse a pod's certificate until DNS has its new address. retcd must not start
# beside them meanwhile.
seed 70883959
setup 5-members mtls auth legacy-access compression backup wal-dir pods replace-after frequent-snapshots began-on-etcd-3.4 promoted-learner
write values=mixed megabytes=1
migrate to=current by=data-dir members=9
