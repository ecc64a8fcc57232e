# etcdutl recover reads a database on a read-only disk.
setup 1-member earlier-restore
recover left=0 disks=read-only onto=one
