# A host without a token stays out of an etcd cluster that has authentication.
setup 1-member auth began-on-etcd-3.7
add kind=voter by=join
