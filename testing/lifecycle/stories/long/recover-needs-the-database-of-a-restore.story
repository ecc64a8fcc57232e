# etcdutl recover does not replay the log of a restored cluster onto an empty store.
setup 1-member earlier-restore
recover left=0 disks=damaged-database onto=one
