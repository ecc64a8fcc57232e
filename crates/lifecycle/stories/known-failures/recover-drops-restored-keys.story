# etcdutl recover replays the log of a restored cluster onto an empty store, and says that nothing is missing.
setup 1-member earlier-restore
recover left=0 disks=damaged-database onto=one
