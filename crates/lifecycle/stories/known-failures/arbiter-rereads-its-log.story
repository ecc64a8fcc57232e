# An arbiter reads gigabytes to pass 45 MB on.
setup 2-and-arbiter
lag host=1 megabytes=45
return host=0 how=without-leader
