# The only member with all data is damaged. etcdutl recover names the loss, and goes on with a flag.
setup 2-and-arbiter
lag host=1 megabytes=75
flip-bit host=0 file=database when=running
return host=0 how=plain
