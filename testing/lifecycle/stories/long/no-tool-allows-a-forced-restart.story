# The restart would remove the other members.
seed 2025673188
setup 3-members join
incident fault=leftover-force host=leader and=nothing other=0 access=variables endpoints=one
