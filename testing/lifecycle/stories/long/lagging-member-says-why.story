# A member that receives a database over a narrow link serves nothing, and its status says why.
setup 3-members truncated-log
lag host=1 megabytes=45
return host=0 how=narrow
