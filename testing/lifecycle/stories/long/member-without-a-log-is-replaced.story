# A member of a recovered cluster loses only its log, and is replaced.
setup 3-members
recover left=0,1 disks=intact onto=all
lose-log host=0
