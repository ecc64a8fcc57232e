# With mTLS, --join needs no token, also when the cluster has users.
seed 1
setup 3-members join mtls auth
lose-disks hosts=0
lose-disks hosts=1
