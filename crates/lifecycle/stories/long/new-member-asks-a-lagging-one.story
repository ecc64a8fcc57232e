# A member from `member add` ends if the first member that it asks has not applied the addition yet. Which one it asks depends on the ports.
setup 2-and-arbiter truncated-log
lag host=0 megabytes=45
return host=0 how=narrow
add kind=observer by=member-add
