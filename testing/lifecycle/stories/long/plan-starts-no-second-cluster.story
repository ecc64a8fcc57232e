# The replaced member has only itself in --initial-cluster.
seed 1
setup 3-members grown began-on-etcd-3.7
incident fault=changed-value host=0 and=nothing other=0 access=flags endpoints=all
