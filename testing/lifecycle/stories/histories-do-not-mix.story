# Old files stay out of a restored cluster, and a host that is restored late joins it.
setup 3-members backup wal-dir
rewind from=snapshot to=revision with=old-member
rewind from=backup to=revision with=late-host
rewind from=snapshot to=newest with=old-wal
