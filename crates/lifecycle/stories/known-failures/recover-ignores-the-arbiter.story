# etcdutl recover does not use the arbiter's log.
setup 2-and-arbiter
lag host=1 megabytes=1
recover left=1,2 disks=intact onto=one
