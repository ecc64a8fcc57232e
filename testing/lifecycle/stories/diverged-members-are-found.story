# With default settings, a leader and a follower notice that they have other data.
seed 1
setup 3-members equal-keys compression
write values=objects megabytes=1
diverge host=leader
diverge host=1
