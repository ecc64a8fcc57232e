# After the manual's recover command, without flags, the member has its own peer URL.
setup 1-member
recover left=0 disks=intact onto=defaults
