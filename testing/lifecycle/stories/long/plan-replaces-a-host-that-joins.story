seed 2
setup 2-and-arbiter join auth
incident fault=lost-disk host=2 and=nothing other=0 access=flags endpoints=one
