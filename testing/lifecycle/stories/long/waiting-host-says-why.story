# A host that waits to join or to be replaced says why in its status.
setup 3-members join
lose-disks hosts=0,1
