# etcdutl export does not refuse a cluster with an arbiter or an observer.
setup 2-and-arbiter
migrate to=etcd-3.7 by=data-dir members=1
