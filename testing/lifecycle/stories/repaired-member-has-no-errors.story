# Operators for Kubernetes treat any error in a status as an unhealthy member.
seed 1
setup 3-members
incident fault=damaged-files host=0 and=nothing other=0 access=flags endpoints=all
