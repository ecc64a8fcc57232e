# A member from `member add` starts although another member has not applied the addition yet.
setup 2-and-arbiter truncated-log
lag host=0 megabytes=45
return host=0 how=narrow
add kind=observer by=member-add
