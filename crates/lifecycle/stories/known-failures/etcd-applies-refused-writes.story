# A member that goes back to etcd applies writes that a limit has refused.
setup 3-members limits slow-links
migrate to=etcd-3.7 by=data-dir members=9
