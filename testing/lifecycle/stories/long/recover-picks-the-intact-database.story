# etcdutl recover is given a database with a damaged value and an intact one.
seed 1
setup 3-members
write values=random megabytes=8
fail host=1 by=stop
recover left=0,1 disks=damaged-database onto=one
