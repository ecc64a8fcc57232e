# A member catches up from the leader's WAL, and then with one database although writes go on.
seed 1
setup 3-members mtls slow-links small-log truncated-log
write values=random megabytes=3
lag host=1 megabytes=2
return host=0 how=plain
copy-under-writes host=0 megabytes=10
