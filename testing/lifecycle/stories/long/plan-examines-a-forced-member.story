# Only the forced member has a quorum. Repairing the network would stop the other two.
seed 700
setup 3-members grown compression
incident fault=forced-cluster host=leader and=hang other=leader access=flags endpoints=all
