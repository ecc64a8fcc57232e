# Only the observer has the last writes.
seed 1
setup 3-members observer
incident fault=stale-survivor host=0 and=nothing other=0 access=flags endpoints=all
