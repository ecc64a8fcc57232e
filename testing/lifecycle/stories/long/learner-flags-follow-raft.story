# Members that receive the database of etcd 3.5.1 list promoted members as voters.
setup 3-members began-on-etcd-3.5 truncated-log
migrate to=current by=members members=9
