# doctor hears only one side, and a repair of the network would stop the other.
seed 2025673227
setup 2-and-arbiter auth compression
incident fault=forced-cluster host=2 and=hang other=2 access=flags endpoints=one
