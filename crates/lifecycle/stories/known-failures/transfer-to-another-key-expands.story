# A member with another key receives the database without compression.
setup 1-member compression different-keys truncated-log
write values=objects megabytes=100
add kind=voter by=join
