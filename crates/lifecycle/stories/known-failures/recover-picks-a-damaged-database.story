# etcdutl recover fails on a database with a damaged value, although it is also given an intact one.
setup 3-members
write values=random megabytes=8
fail host=2 by=stop
flip-bit host=1 file=database when=running
recover left=0,1 disks=intact onto=one
