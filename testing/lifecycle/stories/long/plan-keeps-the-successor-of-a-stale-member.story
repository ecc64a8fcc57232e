# The quorum needs the member at whose client URL the removed one answers.
seed 1
setup 3-members
incident fault=stale-member host=1 and=kill other=0 access=flags endpoints=all
