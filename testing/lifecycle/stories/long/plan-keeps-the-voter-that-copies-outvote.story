# The corrupt leader sends its database to the member that returns.
seed 3519289867
setup 3-members mixed mtls compression wal-dir corrupt-check began-on-etcd-3.6 truncated-log
incident fault=changed-value host=leader and=partition other=0 access=variables endpoints=all
