# retcd refuses to run beside etcd 3.4, and opens its data directories when all members are stopped.
setup 3-members auth mtls began-on-etcd-3.4 promoted-learner
migrate to=current by=data-dir members=9
