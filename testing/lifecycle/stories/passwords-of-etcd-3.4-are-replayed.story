# The log of etcd 3.4 has passwords instead of their hashes.
setup 1-member auth began-on-etcd-3.4
migrate to=current by=data-dir members=9
add kind=voter by=member-add
