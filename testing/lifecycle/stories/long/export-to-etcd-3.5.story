# An encrypted cluster goes to etcd 3.5 all at once, and comes back by a snapshot.
setup 3-members equal-keys wal-dir
write values=objects megabytes=1
migrate to=etcd-3.5 by=data-dir members=9
migrate to=current by=snapshot members=9
