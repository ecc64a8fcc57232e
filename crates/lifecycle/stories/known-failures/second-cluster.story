# The hosts that --join names lose their disks and bootstrap an empty cluster, although two members with all data call them.
setup 5-members join
lose-disks hosts=0,1,2
