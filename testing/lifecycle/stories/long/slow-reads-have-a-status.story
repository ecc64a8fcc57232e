# Members have a leader, but their linearizable reads time out, and a damaged member waits for a paused one. Their status says so.
seed 3118671116
setup 5-members join mtls unequal-quotas frequent-snapshots pinned promoted-learner truncated-log
write values=mixed megabytes=8
flip-bit host=0 file=log when=stopped
add kind=voter by=join
repair
fail host=5 by=pause
add kind=observer by=member-add
flip-bit host=3 file=log when=stopped
fail host=4 by=kill
return host=1 how=narrow
remove host=2
return host=2 how=narrow
fail host=leader by=pause
add kind=voter by=member-add
fail host=leader by=partition
repair
