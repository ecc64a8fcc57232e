# A member with another key needs no more space than the source.
setup 1-member compression different-keys truncated-log
write values=objects megabytes=100
add kind=voter by=join
