# Members of etcd and of retcd decide differently about the permissions of some transactions.
setup 3-members mixed auth began-on-etcd-3.7
requests count=1500
