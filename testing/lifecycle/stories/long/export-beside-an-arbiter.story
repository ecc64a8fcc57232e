# etcdutl export refuses a cluster with an arbiter.
setup 2-and-arbiter
migrate to=etcd-3.7 by=data-dir members=1
