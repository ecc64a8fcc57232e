# A host that waits to join or to be replaced does not say why in its status.
setup 3-members join
lose-disks hosts=0,1
