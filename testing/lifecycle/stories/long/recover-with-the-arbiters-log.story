# etcdutl recover takes the last writes from the arbiter's log.
setup 2-and-arbiter
lag host=1 megabytes=1
recover left=1,2 disks=intact onto=one
