# The only member with all data cannot be removed while the other one is still receiving it.
setup 2-and-arbiter
lag host=1 megabytes=100
return host=0 how=narrow
remove host=leader
