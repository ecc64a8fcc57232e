# etcd's periodic check blames a healthy follower, which the plan must not remove.
seed 1
setup 3-members corrupt-check began-on-etcd-3.7
incident fault=changed-value host=leader and=nothing other=0 access=flags endpoints=all
