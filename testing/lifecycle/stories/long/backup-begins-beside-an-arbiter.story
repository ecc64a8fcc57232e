# The first copy waits until all members have published themselves. An arbiter publishes no client URL.
setup 2-and-arbiter mtls backup
restore from=backup onto=all
