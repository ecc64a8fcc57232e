# A member that has lost only its log writes a new one with the wrong cluster id, and then ignores the others.
setup 3-members
recover left=0,1 disks=intact onto=all
lose-log host=0
