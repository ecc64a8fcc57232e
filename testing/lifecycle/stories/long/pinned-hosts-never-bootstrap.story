# Pinned hosts do not bootstrap although no member calls them.
setup 5-members join pinned
fail host=4 by=stop
fail host=3 by=stop
lose-disks hosts=0,1,2
