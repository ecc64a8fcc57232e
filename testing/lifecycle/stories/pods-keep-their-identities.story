# Stale names and empty volumes give no member another one's ID, and no second cluster.
setup 3-members pods
stop-starting
start-empty host=1
lose-volumes
take-address host=0
