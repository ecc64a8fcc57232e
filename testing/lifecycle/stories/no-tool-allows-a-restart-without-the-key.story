# The member's key exists only in its memory until the plan has put it back.
seed 1
setup 3-members equal-keys
incident fault=overwritten-key host=0 and=nothing other=0 access=flags endpoints=all
