# An arbiter passes 45 MB on without reading its log again and again.
setup 2-and-arbiter
lag host=1 megabytes=45
return host=0 how=without-leader
