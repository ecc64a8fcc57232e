// Runs etcd's own end-to-end tests from their module.
module etcd

go 1.27.0

require go.etcd.io/etcd/tests/v3 v3.7.4
