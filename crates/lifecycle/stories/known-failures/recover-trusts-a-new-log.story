# A member that has lost its log writes an empty one at its next start. `etcdutl recover` takes that log for complete, and reports that
# no acknowledged write is missing, although those since the last database commit are.
setup 1-member
write values=random megabytes=1
lose-log host=leader
repair
