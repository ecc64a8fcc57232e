# A defragmentation compresses all values with the newest dictionary.
setup 1-member compression
write values=mixed megabytes=100
defragment host=0
