# A host without a token joins a cluster of etcd that has authentication.
setup 1-member auth began-on-etcd-3.7
add kind=voter by=join
