# A new member ends with a protobuf error when the log has a write of the v2 API.
setup 1-member began-on-etcd-3.5 v2-keys
migrate to=current by=members members=1
