# A host that waits for --replace-after does not keep out the member that it waits to replace.
setup 3-members join replace-after
fail host=2 by=kill
add kind=voter by=join
lose-disks hosts=2
