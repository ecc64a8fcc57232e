# Requests to the old address time out while the follower catches up over a slow link.
seed 3015412946
setup 3-members auth different-keys compression wal-dir pods slow-links
write values=random megabytes=1
lag host=leader megabytes=100
return host=5 how=plain
