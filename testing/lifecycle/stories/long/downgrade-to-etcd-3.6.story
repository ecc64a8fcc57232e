# A cluster with mTLS and users goes to etcd 3.6 one member at a time, and comes back.
setup 3-members mtls auth
write values=objects megabytes=1
migrate to=etcd-3.6 by=data-dir members=9
migrate to=current by=data-dir members=9
