# A member that has missed a defragmentation grows to the earlier size when it replays the log.
seed 496123660
setup 2-and-arbiter join mtls equal-keys compression wal-dir small-quota replace-after frequent-snapshots
write values=objects megabytes=1
lag host=leader megabytes=8
return host=5 how=plain
add kind=observer by=member-add
add kind=voter by=join
add kind=observer by=member-add
lag host=5 megabytes=45
remove host=4
lag host=1 megabytes=1
repair
