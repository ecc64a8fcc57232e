# etcdutl recover treats a database on a read-only disk as absent.
setup 1-member earlier-restore
recover left=0 disks=read-only onto=one
