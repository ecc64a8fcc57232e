# A member that finds damage while it sends its database stops serving, although the others cannot go on without it.
setup 2-and-arbiter
lag host=1 megabytes=75
flip-bit host=0 file=database when=running
return host=0 how=plain
