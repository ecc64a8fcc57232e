seed 228
setup 5-members mixed mtls compression slow-links corrupt-check began-on-etcd-3.7
incident fault=unstarted-member host=leader and=changed-value other=5 access=variables endpoints=one
