# The export is refused, since etcd would apply writes that a limit has refused.
setup 3-members limits slow-links
migrate to=etcd-3.7 by=data-dir members=9
