# etcdutl recover fails on a database with a damaged value, although it is also given an intact one.
seed 1
setup 3-members
write values=random megabytes=8
fail host=1 by=stop
recover left=0,1 disks=damaged-database onto=one
