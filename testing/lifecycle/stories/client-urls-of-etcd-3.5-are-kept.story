# A member that converts the data of etcd 3.5.1 knows the client URLs of the others, which only the log has.
setup 3-members began-on-etcd-3.5
migrate to=current by=data-dir members=1
