# Each member of a cluster of etcd converts its data directory, and is exported again, while clients write.
seed 1
setup 3-members began-on-etcd-3.7
write values=objects megabytes=1
requests count=100
compact
migrate to=current by=data-dir members=9
migrate to=etcd-3.7 by=data-dir members=9
