seed 2
setup 2-and-arbiter mtls auth compression wal-dir slow-links corrupt-check truncated-log
incident fault=damaged-files host=leader and=lost-quorum other=0 access=variables endpoints=one
