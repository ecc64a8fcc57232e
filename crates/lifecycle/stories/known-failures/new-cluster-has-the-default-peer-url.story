# After the manual's restore and recover commands the member's peer URL is localhost:2380.
setup 1-member
recover left=0 disks=intact onto=defaults
