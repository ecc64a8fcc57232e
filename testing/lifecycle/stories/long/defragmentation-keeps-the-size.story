# A defragmentation keeps the dictionary of each value.
setup 1-member compression
write values=mixed megabytes=100
defragment host=0
