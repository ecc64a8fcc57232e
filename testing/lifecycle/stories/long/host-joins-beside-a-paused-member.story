# Each step of the join waits for the paused member, and the host must log that.
setup 5-members join mtls
fail host=3 by=pause
add kind=observer by=join
