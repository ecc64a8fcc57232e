# A second cluster stops the first one only with a fence.
setup 3-members observer backup
fail-over fence=false
second-cluster from=backup
fail-over fence=true
