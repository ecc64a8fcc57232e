# The member that is ahead dies as the other one returns. The arbiter has what that one lacks.
seed 1
setup 2-and-arbiter
lag host=1 megabytes=8
return host=0 how=without-leader
