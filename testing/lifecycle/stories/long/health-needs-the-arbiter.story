# endpoint health --cluster fails while the arbiter is down.
setup 2-and-arbiter
fail host=2 by=stop
