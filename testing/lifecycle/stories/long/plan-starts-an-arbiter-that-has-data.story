# An arbiter keeps its log in another directory than a member.
seed 3656042776
setup 2-and-arbiter observer mtls compression wal-dir slow-links truncated-log
incident fault=own-cluster host=5 and=kill other=1 access=variables endpoints=one
