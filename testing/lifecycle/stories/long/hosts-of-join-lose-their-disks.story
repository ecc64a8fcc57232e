# The hosts that --join names lose their disks, and do not bootstrap a second cluster.
setup 5-members join
lose-disks hosts=0,1,2
