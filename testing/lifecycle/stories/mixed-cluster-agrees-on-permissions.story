# Members of etcd and of retcd decide alike about transactions with ranges that have no keys.
setup 3-members mixed auth began-on-etcd-3.7
requests count=1500
