# A single member that has lost its log writes no new one, so `etcdutl recover` reports that writes may be missing.
setup 1-member
write values=random megabytes=1
lose-log host=leader
repair
