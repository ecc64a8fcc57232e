# A member that converts the data of etcd 3.5.1 forgets the client URLs of the others.
setup 3-members began-on-etcd-3.5
migrate to=current by=data-dir members=1
