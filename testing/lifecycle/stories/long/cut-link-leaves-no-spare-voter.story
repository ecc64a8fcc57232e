# Without the leader, the two followers cannot form a quorum.
seed 1
setup 3-members
incident fault=cut-link host=0 and=nothing other=0 access=flags endpoints=all
