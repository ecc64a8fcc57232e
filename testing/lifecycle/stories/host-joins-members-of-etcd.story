# --join works at a cluster of etcd, also after the host has lost its disk.
seed 1
setup 3-members began-on-etcd-3.7
add kind=voter by=join
lose-disks hosts=3
