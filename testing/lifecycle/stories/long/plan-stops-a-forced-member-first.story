seed 44
setup 3-members compression began-on-etcd-3.6
incident fault=forced-cluster host=0 and=partition other=4 access=variables endpoints=one
