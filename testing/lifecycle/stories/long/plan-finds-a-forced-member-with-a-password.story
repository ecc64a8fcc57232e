seed 43
setup 5-members auth compression began-on-etcd-3.7
incident fault=forced-cluster host=4 and=nothing other=4 access=variables endpoints=all
