# The only member with all data is damaged, and rightly keeps serving. etcdutl recover then fails without offering what is intact.
setup 2-and-arbiter
lag host=1 megabytes=75
flip-bit host=0 file=database when=running
return host=0 how=plain
