# The commands of the plan need the flags that doctor was given.
seed 1
setup 3-members mtls began-on-etcd-3.7
incident fault=nospace host=0 and=nothing other=0 access=flags endpoints=all
